/**
 * Connects the inbound side to the app. An HTTP server of this process gets its connections in memory; every other server gets them at its port. Knows
 * which connections of the app are those of the mesh, because only on them can the name of a caller be believed.
 */
import { Server as HttpServer } from 'node:http'
import { isIPv4, type AddressInfo, type Server, type Socket } from 'node:net'
import { hostPort } from '../lib/net/address.ts'
import { plainAddress } from '../lib/net/origin.ts'
import type { App, DialApp } from '../proxy/inbound/app-dialer.ts'
import type { Tally } from '../proxy/telemetry/metrics.ts'
import { dialPlain } from '../proxy/upstream/dial.ts'
import { connectToApp } from './memory-socket.ts'
import { reaches } from './upstream-ports.ts'

/** A connection of the mesh to the app. `callerUri`: only for protocol tcp; requests of the other protocols name their callers. */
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
export function serverOf({ address, port, socketPath }: App): Server | undefined {
  for (const [server, at] of listening) {
    const isIt = typeof at === 'string' ? at === socketPath : !socketPath && at.port === port && reaches(address, at.address)
    if (isIt && server.listening) return server
  }
  return undefined
}

export class AppConnections {
  readonly #counts: (via: 'memory' | 'socket') => Tally
  /** By the socket of the app. */
  readonly #inMemory = new WeakMap<object, MeshConnection>()
  /** By the socket of the proxy. */
  readonly #dialed = new Map<Socket, MeshConnection>()

  constructor(counts: (via: 'memory' | 'socket') => Tally) {
    this.#counts = counts
  }

  readonly dial: DialApp = (app, timeoutMs, callerUri) => {
    const server = serverOf(app)
    if (app.sourceAddress || !takesMemory(server)) {
      this.#counts('socket').count += 1
      return dialPlain(app, timeoutMs, socket => {
        this.#dialed.set(socket, { callerUri })
        socket.once('close', () => this.#dialed.delete(socket))
      })
    }
    this.#counts('memory').count += 1
    const sockets = connectToApp(server, addressSeen(app, listening.get(server)!))
    this.#inMemory.set(sockets.app, { callerUri })
    return Promise.resolve({ ok: true, stream: sockets.proxy.on('error', () => {}) })
  }

  /** Undefined if this socket of the app is not connected to the mesh. */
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

/** Node applies `maxConnections` and `blockList` when it accepts from the port. */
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
