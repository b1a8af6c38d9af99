/**
 * Connects to an app from the host's network address, for the source address `host`. If the host has no such address, the connection fails:
 * it is never made from a loopback address.
 */
import { createSocket } from 'node:dgram'
import type { Socket } from 'node:net'
import { ipv4Loopback } from '../../lib/dial/loopback.ts'
import { hostSourceProblem, networkAddress } from '../../lib/net/host-network.ts'
import type { Dialed } from '../upstream/dial.ts'

/** Listing the interfaces takes milliseconds on a host with many containers, so it is not done for each connection. */
const refreshMs = 1000
let cached: { address: string | undefined; atMs: number } | undefined

/** The open connections by their source address. */
const connections = new Map<string, Set<Socket>>()

export async function dialFromHost(dial: (sourceAddress: string) => Promise<Dialed<Socket>>): Promise<Dialed<Socket>> {
  const address = cached && performance.now() - cached.atMs < refreshMs ? cached.address : refresh()
  if (address === undefined) return { ok: false, reason: 'refused', reset: 'remote connection failure', cause: hostSourceProblem() }
  const dialed = await dial(address)
  if (dialed.ok) closeWithAddress(dialed.stream, address)
  else if (dialed.cause === 'EADDRNOTAVAIL' && refresh() !== address) return dialFromHost(dial)
  return dialed
}

function refresh(): string | undefined {
  cached = { address: networkAddress(), atMs: performance.now() }
  return cached.address
}

/** Linux keeps a connection open after its address is removed, but delivers nothing, so requests on a pooled one would time out. */
function closeWithAddress(socket: Socket, address: string): void {
  const sockets = connections.get(address) ?? watch(address)
  sockets.add(socket)
  socket.once('close', () => sockets.delete(socket))
}

function watch(address: string): Set<Socket> {
  const sockets = new Set<Socket>()
  connections.set(address, sockets)
  const timer = setInterval(() => {
    if (sockets.size > 0) return ifRemoved(address, () => sockets.forEach(each => each.destroy()))
    clearInterval(timer)
    connections.delete(address)
  }, refreshMs).unref()
  return sockets
}

/**
 * Asks the kernel for a route from the address, by connecting a UDP socket, which sends nothing. The list of interfaces would also omit an
 * address whose link is briefly down, although its connections still work.
 */
function ifRemoved(address: string, onRemoved: () => void): void {
  const probe = createSocket('udp4').unref()
  const finish = (error?: NodeJS.ErrnoException) => {
    probe.close()
    if (error?.code === 'EADDRNOTAVAIL' || error?.code === 'ENETUNREACH') onRemoved()
  }
  probe.once('error', finish).bind({ address, exclusive: true }, () => probe.connect(1, ipv4Loopback, finish))
}
