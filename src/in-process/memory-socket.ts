/**
 * Turns a `net.Socket` that was never connected into one end of an in-process connection (memory-connection.ts). The object stays the same,
 * because its owner may already hold it. It has no OS handle, so the methods that would use one are replaced here.
 */
import { Socket, type AddressInfo, type Server } from 'node:net'
import { Duplex } from 'node:stream'
import { wrappedStream } from '../lib/node-internals/handles.ts'
import { MemoryEnd, noteActivity, systemError } from './memory-connection.ts'

const slot = Symbol('isthmus.memory')
const loopback = { address: '127.0.0.1', family: 'IPv4' } as const
/** An in-memory connection has no real client port, so it gets a number from the usual ephemeral range. */
const clientPorts = { first: 32_768, count: 28_232 } as const

type Done = (error?: Error | null) => void
interface MemorySocket extends Socket {
  [slot]: MemoryEnd
}

const bytesOf = (chunk: Buffer | string, encoding: BufferEncoding) => (typeof chunk === 'string' ? Buffer.from(chunk, encoding) : chunk)

const appEnds = new WeakSet<MemoryEnd>()
/** The app's TCP connections on which it has passed a callback to `write` or `end`. It may exit in such a callback, without a drain. */
const awaitingEnds = new WeakSet<MemoryEnd>()
let isAppEnding = false

/**
 * After this call, a write by the app completes only when the proxy has forwarded the bytes. This protects the last writes of an exiting
 * app: the OS would send them even after the exit, but the in-process proxy exits with the app.
 */
export function completeWritesWhenSent(): void {
  isAppEnding = true
}

function belongsToExitingApp(end: MemoryEnd): boolean {
  return isAppEnding && appEnds.has(end)
}

function completion(end: MemoryEnd, done: Done): Done {
  if (end.socket.connecting) return error => (error ? done(error) : afterConnect(end, done))
  if (!belongsToExitingApp(end) && !awaitingEnds.has(end)) return done
  return error => (error ? done(error) : end.afterPassedOn(done))
}

/** As in Node, no write completes before the `connect` event. The HTTP client `got` starts its send timeout at that event. */
function afterConnect(end: MemoryEnd, done: Done): void {
  const { socket } = end
  if (!socket.connecting) return completion(end, done)()
  const closed = () => done(systemError('ECANCELED', 'write'))
  socket.once('close', closed).once('connect', () => {
    socket.off('close', closed)
    completion(end, done)()
  })
}

const members: ThisType<MemorySocket> & object = {
  get isPeerClosed(): boolean {
    return this[slot].isPeerClosed
  },
  _read() {
    this[slot].read()
  },
  _write(chunk: Buffer | string, encoding: BufferEncoding, done: Done) {
    noteActivity(this)
    this[slot].write([bytesOf(chunk, encoding)], typeof chunk === 'string', completion(this[slot], done))
  },
  _writev(chunks: { chunk: Buffer | string; encoding: BufferEncoding }[], done: Done) {
    noteActivity(this)
    const parts = chunks.map(({ chunk, encoding }) => bytesOf(chunk, encoding))
    this[slot].write(parts, false, completion(this[slot], done))
  },
  _final(done: Done) {
    const end = this[slot]
    end.end()
    // The exit would reset the proxy's connection, and a sidecar then discards the bytes that it has not delivered yet.
    completion(end, error => (!error && belongsToExitingApp(end) ? end.afterLinger(done) : done(error)))()
  },
  _destroy(error: Error | null, done: Done) {
    this[slot].close(false)
    Socket.prototype._destroy.call(this, error, done)
  },
  /** A closed socket may be connected again. */
  connect(...args: Parameters<Socket['connect']>) {
    this[slot].close(false)
    Reflect.deleteProperty(this, slot)
    return (Object.setPrototypeOf(this, Socket.prototype) as Socket).connect(...args)
  },
  resetAndDestroy() {
    this[slot].close(true)
    return this.destroy()
  },
  ref() {
    this[slot].setReferenced(true)
    return this
  },
  unref() {
    this[slot].setReferenced(false)
    return this
  },
  _getsockname() {
    return this[slot].address
  },
  _getpeername() {
    return this[slot].other.address
  },
  get pending() {
    return this.connecting || this.destroyed
  },
  get bytesRead() {
    return this[slot].bytesRead
  },
  get _bytesDispatched() {
    return this[slot].bytesWritten
  },
}

const descriptors = Object.getOwnPropertyDescriptors(members)
const asSocket = Object.create(Socket.prototype, descriptors) as object
/**
 * A prototype with the same members as `asSocket`, but whose objects are not `instanceof net.Socket`. It is used for protocols that may
 * start TLS on their connection, as database protocols do. Given a `net.Socket`, Node's TLS would use the OS handle, which an in-memory
 * socket lacks. It reads any other stream through the stream's methods.
 */
const asStream = Object.create(Duplex.prototype, { ...Object.getOwnPropertyDescriptors(Socket.prototype), ...descriptors }) as object
for (const method of ['write', 'end'] as const) {
  const original = Reflect.get(asStream, method) as (...args: unknown[]) => unknown
  Reflect.set(asStream, method, function (this: MemorySocket, ...args: unknown[]) {
    if (this[slot] && args.some(each => typeof each === 'function')) awaitingEnds.add(this[slot])
    return original.apply(this, args)
  })
}

let connections = 0

/** Joins two sockets. `source` is the client's address. Returns their ends, which are not open yet. */
function join(client: Socket, clientPrototype: object, server: Socket, at: AddressInfo, source = at.address): [MemoryEnd, MemoryEnd] {
  const from = { ...at, address: source, port: clientPorts.first + (connections++ % clientPorts.count) }
  const ends: [MemoryEnd, MemoryEnd] = [new MemoryEnd(client, from), new MemoryEnd(server, at)]
  ;[ends[0].other, ends[1].other] = [ends[1], ends[0]]
  Object.assign(Object.setPrototypeOf(client, clientPrototype) as Socket, { [slot]: ends[0] })
  Object.assign(Object.setPrototypeOf(server, asSocket) as Socket, { [slot]: ends[1] })
  return ends
}

/** Creates the proxy's end of a connection. */
function proxySocket(): Socket {
  return new Socket({ allowHalfOpen: true })
}

export interface AppConnect {
  /** The port that the app dialed. */
  port: number
  /** The host name that the app dialed; undefined if it dialed an IP address or a path. */
  hostName: string | undefined
  /** The app may start TLS on the connection. */
  isAnyProtocol: boolean
}

/** Connects a socket of the app, with the events of `socket.connect`. Returns the other end, for the proxy. */
export function connectFromApp(socket: Socket, { port, hostName, isAnyProtocol }: AppConnect): Socket {
  if (socket.destroyed) (socket as unknown as { _undestroy(): void })._undestroy()
  // After a socket has ended, Node sets a `write` property on the instance that refuses writes. Remove it, because the socket is reused.
  Reflect.deleteProperty(socket, 'write')
  const [own, proxy] = join(socket, isAnyProtocol ? asStream : asSocket, proxySocket(), { ...loopback, port })
  Object.assign(socket, { connecting: true })
  appEnds.add(own)
  own.setReferenced(true)
  proxy.open()
  setImmediate(() => {
    if (socket.destroyed) return
    if (hostName !== undefined) socket.emit('lookup', null, loopback.address, 4, hostName)
    Object.assign(socket, { connecting: false })
    own.open()
    socket.emit('connect')
    socket.emit('ready')
  })
  return proxy.socket
}

/** Connects to a server of the app, which accepts the connection like one from its port. Returns the proxy's and the app's socket. */
export function connectToApp(server: Server, at: AddressInfo, source?: string): { proxy: Socket; app: Socket } {
  const { allowHalfOpen, highWaterMark } = server as Server & { allowHalfOpen: boolean; highWaterMark: number | undefined }
  const app = new Socket({ allowHalfOpen, highWaterMark } as object)
  const [proxy, own] = join(proxySocket(), asSocket, app, at, source)
  // Count the connection, so that `server.close()` waits for it. The socket decrements the count when it is destroyed.
  Object.assign(app, { server, _server: server })
  ;(server as Server & { _connections: number })._connections += 1
  appEnds.add(own)
  own.setReferenced(true)
  proxy.open()
  process.nextTick(() => {
    own.open()
    server.emit('connection', app)
  })
  return { proxy: proxy.socket, app }
}

/** Returns the `MemoryEnd` behind a socket, looking through the wrappers that `node:http2` and `node:tls` put around a stream. */
export function memoryEndOf(socket: object): MemoryEnd | undefined {
  const inner = (wrappedStream(socket) ?? socket) as Partial<MemorySocket>
  return inner[slot]
}
