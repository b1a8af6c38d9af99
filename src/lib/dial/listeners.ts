/**
 * Finds the addresses at which programs of this host listen, without connecting to them. Only Linux reports them; on other systems the
 * result is empty.
 */
import { open } from 'node:fs/promises'
import { SocketAddress } from 'node:net'
import { endianness } from 'node:os'
import { hostPort } from '../net/address.ts'
import { otherListenerNote } from './other-listener.ts'

const listenState = '0A'
const maxTableBytes = 4 * 1024 * 1024

type Table = [address: string, port: number][]
let next: Promise<Table> | undefined
let last: Promise<unknown> = Promise.resolve()

/**
 * Returns the addresses at which `port` is open. Never rejects. Concurrent callers share the next read of the kernel's tables, so the
 * result is never older than the call.
 */
export async function listeningAddresses(port: number): Promise<string[]> {
  last = next ??= last.then(async () => {
    next = undefined
    return (await Promise.all(['tcp', 'tcp6'].map(name => readTable(`/proc/self/net/${name}`).catch((): Table => [])))).flat()
  })
  return [...new Set((await next).flatMap(([address, each]) => (each === port ? addressOf(address) : [])))]
}

/** Explains a refused connection to a loopback address: returns a note on where else its port is open, if anywhere. */
export async function noteOnRefusal(address: string, port: number): Promise<string | undefined> {
  if (address !== '::1' && !address.startsWith('127.')) return undefined
  const all = await listeningAddresses(port)
  // The app may have begun to listen on this address since the refusal.
  if (all.length === 0 || all.includes(address) || all.includes(address === '::1' ? '::' : '0.0.0.0')) return undefined
  return otherListenerNote(hostPort(all[0]!, port))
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
