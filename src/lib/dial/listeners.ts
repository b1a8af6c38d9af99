/**
 * Finds the addresses at which programs of this host listen, without connecting to them. Only Linux reports them; on other systems the
 * result is empty.
 */
import { open } from 'node:fs/promises'
import { SocketAddress } from 'node:net'
import { endianness } from 'node:os'
import { hostPort } from '../net/address.ts'
import { isSameAddress } from '../net/own-addresses.ts'

const listenState = '0A'
const maxTableBytes = 4 * 1024 * 1024

type Table = [address: string, port: number][]
/** The read that waits for the one in progress. */
let queuedRead: Promise<Table> | undefined
let latestRead: Promise<Table> = Promise.resolve([])
let lastReadMs = -Infinity

/**
 * Returns the addresses at which `port` is open. Never rejects. Concurrent callers share the next read of the kernel's tables, so the
 * result is never older than the call.
 */
export async function listeningAddresses(port: number): Promise<string[]> {
  return addressesIn(await readTables(), port)
}

export async function listeningPorts(): Promise<number[]> {
  return (await readTables()).map(([, port]) => port)
}

function readTables(): Promise<Table> {
  if (queuedRead) return queuedRead
  queuedRead = latestRead.then(async () => {
    queuedRead = undefined
    lastReadMs = performance.now()
    return (await Promise.all(['tcp', 'tcp6'].map(name => readTable(`/proc/self/net/${name}`).catch((): Table => [])))).flat()
  })
  latestRead = queuedRead
  return queuedRead
}

/** Like `listeningAddresses`, but up to a second old, so that the periodic checks of many apps share one read. */
export async function recentListeners(port: number): Promise<string[]> {
  return performance.now() - lastReadMs < 1000 ? addressesIn(await latestRead, port) : listeningAddresses(port)
}

/** True if a socket that is bound to `bound` may get the connections to `address`. */
export function coversAddress(bound: string, address: string): boolean {
  return bound === '::' || (bound === '0.0.0.0' && !address.includes(':')) || isSameAddress(bound, address)
}

/** True for the error codes with which `listen` fails on a host without that address, or without IPv6. */
export function isMissingAddress(code: string | undefined): boolean {
  return code === 'EADDRNOTAVAIL' || code === 'EAFNOSUPPORT'
}

function addressesIn(table: Table, port: number): string[] {
  return [...new Set(table.flatMap(([address, each]) => (each === port ? addressOf(address) : [])))]
}

/** Explains a refused connection to a loopback address: returns where else its port is open, if anywhere. */
export async function otherListenerOf(address: string, port: number): Promise<string | undefined> {
  if (address !== '::1' && !address.startsWith('127.')) return undefined
  const all = await listeningAddresses(port)
  // The app may have begun to listen on this address since the refusal.
  if (all.length === 0 || all.includes(address) || all.includes(address === '::1' ? '::' : '0.0.0.0')) return undefined
  return hostPort(all[0]!, port)
}

async function readTable(path: string): Promise<Table> {
  const file = await open(path)
  let text = ''
  try {
    // Stop after the listeners, which come first in the table. A busy host has far more connections than listeners.
    while (text.length < maxTableBytes) {
      const { buffer, bytesRead } = await file.read()
      const chunk = buffer.toString('latin1', 0, bytesRead)
      text += chunk
      if (!chunk.includes(` ${listenState} `)) break
    }
  } finally {
    await file.close()
  }
  return [...text.matchAll(/: ([\dA-F]+):([\dA-F]{4}) \S+ 0A /g)].map(([, address, port]) => [address!, Number.parseInt(port!, 16)])
}

function addressOf(hex: string): string {
  const bytes = Buffer.from(hex, 'hex')
  if (endianness() === 'LE') bytes.swap32()
  if (bytes.length === 4) return bytes.join('.')
  const address = bytes.toString('hex').replace(/(.{4})(?!$)/g, '$1:')
  return new SocketAddress({ address, family: 'ipv6' }).address.replace(/^::ffff:(?=\d+\.)/, '')
}
