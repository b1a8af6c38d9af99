/**
 * Maintains the block of `up --dns` in /etc/hosts. Each of its lines is tagged, so a line of somebody else is never changed, even if it lies
 * inside the block, or if an editor has lost one of the block's ends.
 */
import { readFileSync } from 'node:fs'
import { hostname } from 'node:os'
import { hostsLineTag } from '../../../../lib/dial/imported-names.ts'
import { overwriteFile, replaceFile } from '../../../../lib/host/replace-file.ts'
import { decodeHostNames, type HostNameTable } from '../../../../wire/host-names.ts'

export const hostsPath = '/etc/hosts'

const begin = '# BEGIN names that "isthmus up --dns" maintains for '
const end = '# END names of "isthmus up --dns"'

const isOwn = (line: string) => line.startsWith(begin) || line.startsWith(end) || line.trimEnd().endsWith(hostsLineTag)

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
  const owner = lines.find(line => line.startsWith(begin))?.slice(begin.length)
  const own = lines.filter(isOwn).map(line => line.split(' ', 2).join(' '))
  const others = lines.filter(line => !isOwn(line)).flatMap(line => line.split('#')[0]!.trim().toLowerCase().split(/\s+/).slice(1))
  return {
    owner: owner === undefined ? undefined : Buffer.from(owner, 'latin1').toString().trimEnd(),
    names: decodeHostNames(own.join('\n')),
    taken: new Set([...others, hostname().toLowerCase()]),
  }
}

/**
 * Returns the text with this block, or without one if `block` is undefined. A changed block goes to the end, so that the other lines keep
 * their place while a file is overwritten. An unchanged one stays, because another program may want to be last too.
 */
export function withBlock(text: string, block: { owner: string; names: HostNameTable } | undefined): string {
  const lines = text.split(/(?<=\n)/)
  const others = lines.filter(line => !isOwn(line)).join('')
  if (!block) return others
  const { taken } = parseHosts(text)
  // Without the IPv4-mapped address, a client that asks for IPv6 separately would get the name's public address from DNS.
  const entries = [...block.names].flatMap(([name, address]) =>
    taken.has(name) ? [] : [address, `::ffff:${address}`].map(each => `${each} ${name}${hostsLineTag}\n`),
  )
  const title = begin + Buffer.from(block.owner.replaceAll('\n', ' ')).toString('latin1')
  const wanted = `${title}\n${entries.join('')}${end}\n`
  if (lines.filter(isOwn).join('') === wanted) return text
  return `${others}${/[^\n]$/.test(others) ? '\n' : ''}${wanted}`
}

/** Replaces the text `former`. It does nothing if another program has changed the file meanwhile, so the caller must read it again. */
export function writeHosts(former: string, text: string, path = hostsPath): void {
  if (text === former) return
  const bytes = Buffer.from(text, 'latin1')
  try {
    replaceFile(path, bytes, 0o644, { commit: replace => readHosts(path) === former && replace() })
  } catch (error) {
    // In a container, the file is a mount point, and its directory may be read-only.
    if (!['EBUSY', 'EROFS'].includes((error as NodeJS.ErrnoException).code ?? '')) throw error
    if (readHosts(path) === former) overwrite(path, Buffer.from(former, 'latin1'), bytes)
  }
}

/** Never empties the file, and restores its former content if the disk is full. */
function overwrite(path: string, former: Buffer, bytes: Buffer): void {
  try {
    overwriteFile(path, bytes)
  } catch (error) {
    overwriteFile(path, former)
    throw error
  }
}
