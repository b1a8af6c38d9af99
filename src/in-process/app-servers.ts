/**
 * Passes inbound connections from the mesh to the app. An HTTP server in this process gets them in memory; any other server gets them at
 * its TCP port. This file also tracks which of the app's connections come from the mesh, because a caller's identity can be trusted only on
 * those.
 */
import { Server as HttpServer } from 'node:http'
import { isIPv4, type AddressInfo, type Server, type Socket } from 'node:net'
import { dialPlain } from '../lib/dial/connect.ts'
import { hostPort, isLoopbackHost } from '../lib/net/address.ts'
import { plainAddress } from '../lib/net/origin.ts'
import type { App, DialApp } from '../proxy/inbound/app-dialer.ts'
import type { Tally } from '../proxy/telemetry/metrics.ts'
import { connectToApp } from './memory-socket.ts'
import { reaches } from './upstream-ports.ts'

/**
 * A connection from the mesh to the app. `callerUri` is set only for the protocol tcp. With other protocols, each request carries the
 * caller's identity in a header.
 */
export interface MeshConnection {
  callerUri: string | undefined
}

/** The servers of the process that listen, with their addresses. */
const listening = new Map<Server, AddressInfo | string>()
const watchers = new Set<() => void>()

export function noteListening(server: Server): void {
  const address = server.address()
  if (address === null) return
  listening.set(server, address)
  server.once('close', () => server.listening || listening.delete(server))
  for (const watcher of watchers) watcher()
}

/** Calls back whenever a server has begun to listen, until the returned function is called. */
export function watchServers(watcher: () => void): () => void {
  watchers.add(watcher)
  return () => watchers.delete(watcher)
}

/** The server of this process that a connection to the app's address would reach. */
export function serverOf({ address, port, socketPath, sourceAddress }: App): Server | undefined {
  // The source address `host` also replaces the destination of an app that listens on all addresses.
  const host = address === sourceAddress && !isLoopbackHost(address) ? '0.0.0.0' : address
  for (const [server, at] of listening) {
    const isIt = typeof at === 'string' ? at === socketPath : !socketPath && at.port === port && reaches(host, at.address)
    if (isIt && server.listening) return server
  }
  return undefined
}

export class AppConnections {
  readonly #counts: (via: 'memory' | 'socket') => Tally
  /** In-memory connections, by the app's socket. */
  readonly #inMemory = new WeakMap<object, MeshConnection>()
  /** Connections to the app's real port, by the proxy's socket. */
  readonly #dialed = new Map<Socket, MeshConnection>()

  constructor(counts: (via: 'memory' | 'socket') => Tally) {
    this.#counts = counts
  }

  readonly dial: DialApp = (app, timeoutMs, callerUri) => {
    const server = serverOf(app)
    if (!takesMemory(server)) {
      this.#counts('socket').count += 1
      return dialPlain(app, timeoutMs, socket => {
        this.#dialed.set(socket, { callerUri })
        socket.once('close', () => this.#dialed.delete(socket))
      })
    }
    this.#counts('memory').count += 1
    const at = addressSeen(app, listening.get(server)!)
    const source = app.sourceAddress && at.address.startsWith('::ffff:') ? `::ffff:${app.sourceAddress}` : app.sourceAddress
    const sockets = connectToApp(server, at, source)
    this.#inMemory.set(sockets.app, { callerUri })
    return Promise.resolve({ ok: true, stream: sockets.proxy.on('error', () => {}) })
  }

  /** Returns the mesh connection behind a socket of the app, or undefined if the socket is not connected to the mesh. */
  of(socket: Pick<Socket, 'remoteAddress' | 'remotePort'>): MeshConnection | undefined {
    const known = this.#inMemory.get(socket)
    const { remoteAddress, remotePort } = socket
    if (known !== undefined || remoteAddress === undefined || remotePort === undefined) return known
    const remote = hostPort(plainAddress(remoteAddress), remotePort)
    for (const [dialed, connection] of this.#dialed) {
      if (dialed.localPort === remotePort && hostPort(dialed.localAddress ?? '', remotePort) === remote) return connection
    }
    return undefined
  }
}

/**
 * Whether a server can get in-memory connections. One with `maxConnections` or `blockList` cannot, because Node applies those only when it
 * accepts from the port.
 */
function takesMemory(server: Server | undefined): server is HttpServer {
  return server instanceof HttpServer && !('maxConnections' in server) && !(server as { blockList?: unknown }).blockList
}

/** The address that the app would see on a connection from a sidecar. */
function addressSeen({ address, port }: App, listens: AddressInfo | string): AddressInfo {
  if (typeof listens === 'string') return { address: '127.0.0.1', family: 'IPv4', port }
  if (listens.address !== '::' && listens.address !== '0.0.0.0') return listens
  const host = address === 'localhost' ? '127.0.0.1' : address
  return { ...listens, address: listens.address === '::' && isIPv4(host) ? `::ffff:${host}` : host }
}
