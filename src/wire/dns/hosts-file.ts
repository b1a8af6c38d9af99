/**
 * Parses /etc/hosts into the block of `up --dns` and the lines of others. Each line of the block is tagged, so a line of somebody else is
 * never changed, even if it lies inside the block, or if an editor has lost one of the block's ends. White space has no meaning, because
 * tools such as cloud-init and Puppet change it.
 */
import { readFileSync } from 'node:fs'
import { hostname } from 'node:os'
import { taggedHostsEntry } from '../../lib/dial/imported-names.ts'
import { decodeHostNames, type HostNameTable } from './host-names.ts'

export const hostsPath = '/etc/hosts'

export const blockBegin = '# BEGIN names that "isthmus up --dns" maintains for '
export const blockEnd = '# END names of "isthmus up --dns"'

const commentPattern = (comment: string) => new RegExp(`^\\s*#\\s*${comment.slice(2).replaceAll(' ', '\\s+')}`)
const [beginPattern, endPattern] = [commentPattern(blockBegin), commentPattern(blockEnd)]

export function isBlockLine(line: string): boolean {
  return beginPattern.test(line) || endPattern.test(line) || taggedHostsEntry(line) !== undefined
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
  const own = lines.flatMap(line => taggedHostsEntry(line) ?? []).map(({ address, name }) => `${address} ${name}`)
  const others = lines.filter(line => !isBlockLine(line)).flatMap(line => line.split('#')[0]!.trim().toLowerCase().split(/\s+/).slice(1))
  return {
    owner: owner === undefined ? undefined : Buffer.from(owner, 'latin1').toString().trimEnd(),
    names: decodeHostNames(own.join('\n'), Infinity),
    taken: new Set([...others, hostname().toLowerCase()]),
  }
}
