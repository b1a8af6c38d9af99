/** Writes the block of `up --dns` in /etc/hosts (wire/dns/hosts-file.ts). */
import { spawnSync } from 'node:child_process'
import { hostsLineTag } from '../../../../lib/dial/imported-names.ts'
import { overwriteFile, replaceFile } from '../../../../lib/host/replace-file.ts'
import type { HostNameTable } from '../../../../wire/dns/host-names.ts'
import { blockBegin, blockEnd, blockLineTest, hostsPath, parseHosts, readHosts } from '../../../../wire/dns/hosts-file.ts'
import { toolEnvironment } from '../installation.ts'

const withoutSpaces = (text: string) => text.replaceAll(/[ \t\r]/g, '')

/**
 * Returns the text with this block, or without one if `block` is undefined. A changed block goes to the end, so that the other lines keep
 * their place while a file is overwritten. An unchanged one keeps its place and its white space, which another program may insist on.
 */
export function withBlock(text: string, block: { owner: string; names: HostNameTable } | undefined): string {
  const lines = text.split(/(?<=\n)/)
  const isBlockLine = blockLineTest(text)
  const others = lines.filter(line => !isBlockLine(line)).join('')
  if (!block) return others
  const { taken } = parseHosts(text)
  // Without the IPv4-mapped address, a client that asks for IPv6 separately would get the name's public address from DNS.
  const entries = [...block.names].flatMap(([name, address]) =>
    taken.has(name) ? [] : [address, `::ffff:${address}`].map(each => `${each} ${name}${hostsLineTag}\n`),
  )
  const title = blockBegin + Buffer.from(block.owner.replaceAll('\n', ' ')).toString('latin1')
  const wanted = `${title}\n${entries.join('')}${blockEnd}\n`
  if (withoutSpaces(lines.filter(isBlockLine).join('')) === withoutSpaces(wanted)) return text
  return `${others}${/[^\n]$/.test(others) ? '\n' : ''}${wanted}`
}

/** Replaces the text `former`. It does nothing if another program has changed the file meanwhile, so the caller must read it again. */
export function writeHosts(former: string, text: string, path = hostsPath): void {
  if (text === former) return
  const bytes = Buffer.from(text, 'latin1')
  const overwrite = () => readHosts(path) === former && overwriteSafely(path, Buffer.from(former, 'latin1'), bytes)
  try {
    replaceFile(path, bytes, 0o644, {
      commit: (replace, temporary) => (copyAttributes(path, temporary) ? readHosts(path) === former && replace() : overwrite()),
    })
  } catch (error) {
    // In a container, the file is a mount point, and its directory may be read-only.
    if (!['EBUSY', 'EROFS'].includes((error as NodeJS.ErrnoException).code ?? '')) throw error
    overwrite()
  }
}

/** Copies the SELinux label, the ACL and the extended attributes, for which Node has no API. Returns false without GNU cp. */
function copyAttributes(from: string, to: string): boolean {
  const flags = ['--attributes-only', '--preserve=all', '--no-preserve=timestamps']
  return spawnSync('cp', [...flags, from, to], { env: toolEnvironment, timeout: 10_000 }).status === 0
}

/** Never empties the file, and restores its former content if the disk is full. */
function overwriteSafely(path: string, former: Buffer, bytes: Buffer): void {
  try {
    overwriteFile(path, bytes)
  } catch (error) {
    overwriteFile(path, former)
    throw error
  }
}
