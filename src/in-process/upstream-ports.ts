/**
 * Decides whether a connection of the app is for an upstream, and if so connects it in memory. A socket that needs an OS handle connects to
 * the upstream's real port instead.
 */
import { isIP, Socket, type SocketConnectOpts } from 'node:net'
import { TLSSocket } from 'node:tls'
import { handleOf, hasOnread } from '../lib/node-internals/handles.ts'
import { isLoopbackHost } from '../lib/net/address.ts'
import { hostOf, parseForeignServiceName, parseMeshName, type Place } from '../mesh/plan/mesh-names.ts'
import { keyAtPort } from '../mesh/plan/named-ports.ts'
import { names } from '../mesh/snapshot/resource-names.ts'
import { shown } from '../mesh/names/service-name.ts'
import type { UpstreamName } from '../mesh/snapshot/snapshot.ts'
import { dialledVirtualAddress } from '../proxy/by-name/dialled-address.ts'
import type { UpstreamPort } from '../proxy/outbound/outbound.ts'
import type { ListenAddress } from '../proxy/sockets/listener.ts'
import { deferConnect } from './deferred-connect.ts'
import { connectFromApp } from './memory-socket.ts'
import { isServiceStandIn, nameOfStandIn } from './stand-ins.ts'

/** The options of `net.connect` that name the destination. */
export interface Destination {
  host?: string | null | undefined
  port?: number | string | null | undefined
  path?: string | null | undefined
}

/** An upstream's port. It lacks `serve` if another process or thread runs the mesh. */
export type NamedPort = Pick<UpstreamPort, 'listen' | 'protocol' | 'port' | 'isBound' | 'spare'> &
  Partial<Pick<UpstreamPort, 'serve' | 'bind' | 'isOnDemand'>>

/** Finds upstreams, either in this process's mesh or through the ports inherited from the process or thread that runs it. */
export interface UpstreamPorts {
  /** The service's datacenter, partition and imported hosts. Undefined until the sidecar has received its configuration. */
  readonly place?: Place | undefined
  /** Finds an upstream by the local address that it listens on. */
  at(host: string, port: number): NamedPort | undefined
  atPath(path: string): NamedPort | undefined
  named(name: UpstreamName): NamedPort | undefined
  /** Resolves a name that `named` did not find. If the name cannot be called, the result is a message with the reason and the next step. */
  resolve(name: UpstreamName): Promise<NamedPort | string>
}

/**
 * The result of `takeConnection`: undefined if the connection is not for the mesh, 'taken' if the mesh handles it, or the address to which
 * the socket must connect itself.
 */
export type Taken = undefined | 'taken' | Destination

/**
 * Parses a host as a mesh name. A `.service.` name counts as one only if it refers to a configured upstream in another partition. Any other
 * `.service.` name is left to DNS.
 */
export function meshNameIn(host: string, ports: UpstreamPorts): UpstreamName | undefined {
  const foreign = parseForeignServiceName(host, ports.place)
  const listed = foreign && ports.named(foreign)
  return listed && !listed.isOnDemand ? foreign : parseMeshName(host, ports.place)
}

/** A virtual address takes the place of a local service's name, because the sidecar resolves both in the same way. */
function nameOfAddress(host: string): UpstreamName | undefined {
  const address = dialledVirtualAddress(host)
  return address === undefined ? undefined : { service: address, peer: '' }
}

function shownHost(name: UpstreamName): string {
  return isIP(name.service) === 0 ? hostOf(name) : name.service
}

export function takeConnection(socket: Socket, destination: Destination, ports: UpstreamPorts): Taken {
  const { path } = destination
  const host = destination.host || 'localhost'
  const port = Number(destination.port)
  const dialled = path ? undefined : (nameOfStandIn(host) ?? nameOfAddress(host) ?? meshNameIn(host, ports))
  const key = dialled && (isServiceStandIn(host) ? names.of(dialled) : keyAtPort(names.of(dialled), port, ports.place))
  if (typeof key === 'object') return fail(socket, Object.assign(new Error(key.text), { code: 'ECONNREFUSED' }))
  const name = key === undefined ? undefined : names.parse(key)
  const upstream = name ? ports.named(name) : path ? ports.atPath(path) : ports.at(host, port)
  const lacksPort = (found: NamedPort) => found.isOnDemand === true && !found.isBound() && needsHandle(socket)
  if (upstream !== undefined && !lacksPort(upstream)) return connectTo(upstream, name, socket, destination)
  if (name === undefined) return undefined
  const resolved = ports.resolve(name).then(async found => {
    if (typeof found !== 'string' && lacksPort(found)) await found.bind?.()
    return found
  })
  deferConnect(socket, resolved, found => {
    if (typeof found === 'string') throw unknownName(name, found)
    const taken = connectTo(found, name, socket, destination)
    if (taken !== 'taken') socket.connect({ ...destination, host: undefined, port: undefined, ...taken } as SocketConnectOpts)
  })
  return 'taken'
}

function connectTo(upstream: NamedPort, name: UpstreamName | undefined, socket: Socket, destination: Destination): Taken {
  const { path } = destination
  const host = destination.host || 'localhost'
  const isAnyProtocol = upstream.protocol === 'tcp'
  if (upstream.serve && !needsHandle(socket)) {
    const hostName = path || isIP(host) !== 0 ? undefined : host
    upstream.serve(connectFromApp(socket, { port: path ? 0 : Number(destination.port), hostName, isAnyProtocol }))
    return 'taken'
  }
  // If another process listens at the upstream's address, connect to the fallback address (`spare`) instead. The other process would make
  // the call with the identity of another service.
  const spare = upstream.isBound() ? undefined : upstream.spare()
  if (name === undefined) return spare && destinationOf(spare)
  if (!upstream.isBound() && spare === undefined) {
    const text = `${shownHost(name)}: the mesh of this app cannot listen for this upstream; its log says why`
    return fail(socket, Object.assign(new Error(text), { code: 'ECONNREFUSED' }))
  }
  if (socket instanceof TLSSocket && !isAnyProtocol) {
    const text = `${shown(name)} is called with TLS, which the mesh adds by itself: call http://${shownHost(name)}`
    return fail(socket, Object.assign(new Error(text), { code: 'EPROTO' }))
  }
  return destinationOf(spare ?? { ...upstream.listen, port: upstream.port() ?? 0 })
}

function destinationOf({ address, port, socketPath }: ListenAddress): Destination {
  return socketPath ? { path: socketPath } : { host: isWildcard(address) ? '127.0.0.1' : address, port }
}

/** Creates the error of a failed DNS lookup, so that clients handle it like any unknown name. */
export function unknownName(name: UpstreamName, reason: string): NodeJS.ErrnoException {
  const hostname = shownHost(name)
  return Object.assign(new Error(reason.startsWith(`${hostname} `) ? reason : `${hostname}: ${reason}`), {
    code: 'ENOTFOUND',
    syscall: 'getaddrinfo',
    hostname,
  })
}

/** Whether a connection to `host` reaches a listener at `address`. */
export function reaches(host: string, address: string): boolean {
  if (host === address) return true
  if (isWildcard(address)) return host === '0.0.0.0' || isLoopbackHost(host)
  return host === 'localhost' ? address === '127.0.0.1' || address === '::1' : address === 'localhost' && host === '127.0.0.1'
}

function isWildcard(address: string): boolean {
  return address === '' || address === '0.0.0.0' || address === '::'
}

/** True for sockets that need an OS handle: TLS sockets and other subclasses, sockets with `onread`, and sockets that already have one. */
function needsHandle(socket: Socket): boolean {
  return Object.getPrototypeOf(socket) !== Socket.prototype || handleOf(socket) !== undefined || hasOnread(socket)
}

function fail(socket: Socket, error: Error): 'taken' {
  // Mark the socket as connecting, so that writes are queued and then fail with the socket's error.
  Object.assign(socket, { connecting: true })
  setImmediate(() => socket.destroy(error))
  return 'taken'
}
