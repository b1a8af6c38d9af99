/**
 * Tests whether this host delivers connections from its network address to 127.0.0.0/8. The firewall of a Kubernetes node drops them. The
 * test uses a listener of its own, because an app's silence could have other causes.
 */
import { once } from 'node:events'
import { type AddressInfo, connect, createServer, type Socket } from 'node:net'
import { setImmediate as nextTurn, setTimeout as delay } from 'node:timers/promises'
import { ipv4Loopback, secondLoopback } from './loopback.ts'

const refreshMs = 10_000
/** The kernel completes a handshake on loopback at once, so this wait is only a margin. */
const marginMs = 250

let latest: { source: string; atMs: number; isDropped: Promise<boolean> } | undefined

/** Never rejects. If the test itself fails, the result is false, so that no partner is let in as a local client for that reason. */
export function isLoopbackDropped(source: string): Promise<boolean> {
  if (latest?.source !== source || performance.now() - latest.atMs > refreshMs)
    latest = { source, atMs: performance.now(), isDropped: test(source).catch(() => false) }
  return latest.isDropped
}

async function test(source: string): Promise<boolean> {
  const server = createServer(socket => socket.destroy()).unref()
  const sockets: Socket[] = []
  const open = (localAddress: string) => {
    const { port } = server.address() as AddressInfo
    sockets.push(connect({ host: secondLoopback, port, localAddress }).on('error', () => {}))
    return once(sockets.at(-1)!, 'connect')
  }
  try {
    await once(server.listen({ host: secondLoopback, port: 0, exclusive: true }), 'listening')
    const tested = open(source).then(
      () => false,
      (error: NodeJS.ErrnoException) => ['ECONNREFUSED', 'EHOSTUNREACH', 'EPERM'].includes(error.code ?? ''),
    )
    // The margin begins after a later connection has succeeded, so that a busy process does not mistake its own delay for a drop.
    const overtaken = open(ipv4Loopback).then(() => delay(marginMs, undefined, { ref: false }))
    return await Promise.race([tested, overtaken.then(() => nextTurn(true))])
  } finally {
    for (const each of sockets) each.destroy()
    server.close()
  }
}
