/**
 * Parses /etc/hosts into the block of `up --dns` and the lines of others. Each line of the block is tagged, so a line of somebody else is
 * never changed, even if it lies inside the block, or if an editor has lost one of the block's ends. White space has no meaning, because
 * tools such as cloud-init and Puppet change it.
 */
import { readFileSync } from 'node:fs'
import { hostname } from 'node:os'
import { hostsLineTag, taggedHostsEntry } from '../../lib/dial/imported-names.ts'
import { decodeHostNames, type HostNameTable } from './host-names.ts'

export const hostsPath = '/etc/hosts'

export const blockBegin = '# BEGIN names that "isthmus up --dns" maintains for '
export const blockEnd = '# END names of "isthmus up --dns"'

const commentPattern = (comment: string) => new RegExp(`^\\s*#\\s*${comment.slice(2).replaceAll(' ', '\\s+')}`)
const [beginPattern, endPattern] = [commentPattern(blockBegin), commentPattern(blockEnd)]

/**
 * Returns a parser for the entries of the block in this text. A tool may also remove all comments. An entry is then recognized by its twin
 * with the IPv4-mapped address, which no operator writes for a virtual address.
 */
function entryParser(text: string): typeof taggedHostsEntry {
  const withTag = (line: string) => taggedHostsEntry(`${line.split('#')[0]!}${hostsLineTag}`)
  const mapped = text.split('\n').flatMap(line => (line.includes('::ffff:') && withTag(line)) || [])
  const twins = new Set(mapped.map(({ address, name }) => `${address.replace('::ffff:', '')} ${name}`))
  return line => {
    const entry = withTag(line)
    return entry && twins.has(`${entry.address.replace('::ffff:', '')} ${entry.name}`) ? entry : taggedHostsEntry(line)
  }
}

/** Returns a test for the lines of the block in this text. */
export function blockLineTest(text: string): (line: string) => boolean {
  const entryOf = entryParser(text)
  return line => beginPattern.test(line) || endPattern.test(line) || entryOf(line) !== undefined
}

export interface HostsFile {
  /** The data directory of the host that has written the block; undefined without a block. */
  owner: string | undefined
  names: HostNameTable
  /** The names in the other lines, and the name of the machine. The block never overrides them. */
  taken: ReadonlySet<string>
}

/** Latin-1 preserves every byte of the other lines. */
export function readHosts(path = hostsPath): string {
  return readFileSync(path, 'latin1')
}

export function parseHosts(text: string): HostsFile {
  const lines = text.split('\n')
  const owner = lines.find(line => beginPattern.test(line))?.replace(beginPattern, '')
  const [entryOf, isBlockLine] = [entryParser(text), blockLineTest(text)]
  const own = lines.flatMap(line => entryOf(line) ?? []).map(({ address, name }) => `${address} ${name}`)
  const others = lines.filter(line => !isBlockLine(line)).flatMap(line => line.split('#')[0]!.trim().toLowerCase().split(/\s+/).slice(1))
  return {
    owner: owner === undefined ? undefined : Buffer.from(owner, 'latin1').toString().trimEnd(),
    names: decodeHostNames(own.join('\n'), Infinity),
    taken: new Set([...others, hostname().toLowerCase()]),
  }
}
