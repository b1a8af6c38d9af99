/**
 * Connects to an app from the host's network address, for the source address `host`. If the host has no such address, the connection fails:
 * it is never made from a loopback address.
 */
import { isLoopbackDropped } from './loopback-test.ts'
import { createSocket } from 'node:dgram'
import type { Socket } from 'node:net'
import { isSameJson } from '../collections/same-json.ts'
import type { AppTarget } from './app.ts'
import type { Dialed } from './connect.ts'
import { listeningAddresses, recentListeners } from './listeners.ts'
import { ipv4Loopback, secondLoopback } from './loopback.ts'
import { hostSourceProblem, networkAddress } from '../net/host-network.ts'

/** Listing the interfaces and listeners takes milliseconds on a host with many containers, so it is not done for each connection. */
const refreshMs = 1000

/**
 * Names the problem of an app that is dialled from the host's network address.
 * - `host-address`: the app is dialled at the source address itself.
 * - `host-address-as-fallback`: the same, because connections to loopback are dropped.
 * - `dropped`: the app is only on loopback, and cannot be reached.
 */
export type HostRoute = 'host-address' | 'host-address-as-fallback' | 'dropped'

interface Ends {
  address: string
  sourceAddress: string
}
const recent = new Map<string, { ends: Promise<Ends | undefined>; atMs: number }>()

/** The open connections by their source address. */
const connections = new Map<string, Set<Socket>>()

export async function dialFromHost(app: AppTarget, dial: (ends: Ends) => Promise<Dialed<Socket>>): Promise<Dialed<Socket>> {
  const ends = await recentEnds(app, refreshMs)
  if (!ends) return { ok: false, reason: 'refused', reset: 'remote connection failure', cause: hostSourceProblem() }
  const dialed = await dial(ends)
  if (dialed.ok) closeWithAddress(dialed.stream, ends.sourceAddress)
  // The host's address may just have changed, or the app may just have started.
  else if (dialed.reason === 'refused' && !isSameJson(ends, await recentEnds(app, 0))) return dialFromHost(app, dial)
  return dialed
}

/** Returns undefined unless the connections to this app have one of these problems. */
export async function hostRouteOf(app: AppTarget): Promise<HostRoute | undefined> {
  const ends = app.address.startsWith('127.') ? await recentEnds(app, refreshMs) : undefined
  if (ends === undefined) return undefined
  if (ends.address !== ends.sourceAddress) return (await isLoopbackDropped(ends.sourceAddress)) ? 'dropped' : undefined
  if ((await recentListeners(portOf(app))).length === 0) return undefined
  return app.avoidsHostAddress ? 'host-address-as-fallback' : 'host-address'
}

const portOf = ({ port, tls }: AppTarget) => tls?.port ?? port

function recentEnds(app: AppTarget, maxAgeMs: number): Promise<Ends | undefined> {
  const [key, nowMs] = [`${app.address}:${portOf(app)} ${app.avoidsHostAddress}`, performance.now()]
  if (nowMs - (recent.get(key)?.atMs ?? -Infinity) >= maxAgeMs) recent.set(key, { ends: chooseEnds(app), atMs: nowMs })
  return recent.get(key)!.ends
}

/**
 * Some apps recognize a local client by the address that it dialled, so a loopback destination is replaced, unless a socket is bound to
 * just that or the host's address, which may then belong to different programs.
 *
 * RabbitMQ trusts a client that dials loopback, and so gets the host's address. Apache trusts a client that dials its own address, so an
 * HTTP app gets 127.0.0.6. It does not get 127.0.0.1, where a web server may have a site for local clients.
 */
async function chooseEnds(app: AppTarget): Promise<Ends | undefined> {
  const [{ address }, sourceAddress] = [app, networkAddress()]
  if (sourceAddress === undefined) return undefined
  const isKept =
    !address.startsWith('127.') || (await listeningAddresses(portOf(app))).some(each => each === address || each === sourceAddress)
  if (isKept) return { address, sourceAddress }
  return { address: app.avoidsHostAddress && !(await isLoopbackDropped(sourceAddress)) ? secondLoopback : sourceAddress, sourceAddress }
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
