/**
 * TCP between simulated hosts, in place of `net.connect` and `tls.connect`. Connections between the two sites cross a WAN, and a NAT on the
 * side that dials. Segments arrive in order, and lost ones are retransmitted with Linux's backoff. Bandwidth is unlimited.
 */
import net, { type Server } from 'node:net'
import { Duplex } from 'node:stream'
import tls from 'node:tls'
import type { Host, World } from './world.ts'

export const wanRttMs = 80
const lanRttMs = 0.5
const firstRetransmissionMs = { syn: 1000, data: 200 + wanRttMs }

type Segment = Buffer | 'syn' | 'syn-ack' | 'fin' | 'rst'

interface Connection {
  name: string
  crossesWan: boolean
  /** The NAT's address when the connection passed it. */
  natAddress?: number
}

export class SimulatedSocket extends Duplex {
  readonly remoteAddress = '127.0.0.1'
  readonly host: Host
  readonly connection: Connection
  other!: SimulatedSocket
  connecting = false
  isClient = false
  /** Segments that the other end has not received yet. */
  readonly unsent: Segment[] = []
  readonly #network: Network
  #wasReset = false

  constructor(network: Network, host: Host, connection: Connection) {
    super({ allowHalfOpen: true })
    this.#network = network
    this.host = host
    this.connection = connection
  }

  setNoDelay = () => this
  setKeepAlive = () => this
  setTimeout = () => this
  ref = () => this
  unref = () => this

  resetAndDestroy(): void {
    this.#network.send(this, 'rst')
    this.#wasReset = true
    this.destroy()
  }

  receive(segment: Segment): void {
    if (this.destroyed) return
    if (segment === 'syn-ack') {
      this.connecting = false
      this.emit('connect')
    } else if (segment === 'rst') {
      this.#wasReset = true
      this.destroy(Object.assign(new Error('read ECONNRESET'), { code: 'ECONNRESET' }))
    } else this.push(segment === 'fin' ? null : segment)
  }

  override _read(): void {}

  override _writev(chunks: { chunk: Buffer }[], done: () => void): void {
    const bytes = Buffer.concat(chunks.map(({ chunk }) => chunk))
    const send = () => {
      this.#network.send(this, bytes)
      done()
    }
    if (this.connecting) this.once('connect', send)
    else send()
  }

  override _final(done: () => void): void {
    this.#network.send(this, 'fin')
    done()
  }

  override _destroy(error: Error | null, done: (error: Error | null) => void): void {
    this.#network.record(this, 'close')
    if (this.connecting || this.#wasReset) this.unsent.splice(0, this.unsent.at(-1) === 'rst' ? 0 : Infinity)
    else if (!this.writableFinished) this.#network.send(this, 'fin')
    done(error)
  }
}

export class Network {
  /** The dials, segments and closes of all hosts. */
  readonly trace: string[] = []
  /** The dialling end of each connection. */
  readonly dialled: SimulatedSocket[] = []
  isWanDown = false
  /** After a change, the NAT drops what arrives for earlier connections, and what leaves on them is answered with a reset. */
  natAddress = 1
  readonly #world: World
  readonly #servers = new Map<number, { host: Host; server: Server }>()

  constructor(world: World) {
    this.#world = world
    const connectTls = tls.connect
    world.replace(net, 'connect', ({ port }: { port: number }) => this.connect(port))
    world.replace(tls, 'connect', (options: tls.ConnectionOptions) =>
      connectTls({ ...options, socket: options.socket ?? this.connect(options.port!) }),
    )
  }

  /** Lets a server of the current host accept the connections to a port. Ports are unique in the network. */
  listen<S extends Server>(port: number, server: S): S {
    this.#servers.set(port, { host: this.#world.host!, server })
    return Object.defineProperties(server, { listening: { value: true }, address: { value: () => ({ port }) } })
  }

  connect(port: number): SimulatedSocket {
    const [from, { host, server }] = [this.#world.host!, this.#servers.get(port)!]
    const connection = { name: `${from.name}>${host.name}#${this.dialled.length}`, crossesWan: from.site !== host.site }
    const [client, accepted] = [new SimulatedSocket(this, from, connection), new SimulatedSocket(this, host, connection)]
    Object.assign(client, { other: accepted, connecting: true, isClient: true })
    accepted.other = client
    accepted.on('error', () => {}).once('accept', () => server.emit('connection', accepted))
    this.dialled.push(client)
    this.send(client, 'syn')
    return client
  }

  record({ host, connection }: SimulatedSocket, what: string): void {
    // Requests to the app have headers of varying length.
    if (!connection.name.includes('>app')) this.trace.push(`${this.#world.nowMs.toFixed(2)} ${connection.name} ${host.name} ${what}`)
  }

  send(from: SimulatedSocket, segment: Segment): void {
    this.record(from, typeof segment === 'string' ? segment : `${segment.length} bytes`)
    if (from.unsent.push(segment) === 1) this.#transmit(from, firstRetransmissionMs[segment === 'syn' ? 'syn' : 'data'])
  }

  #transmit(from: SimulatedSocket, retryMs: number): void {
    if (from.unsent.length === 0) return
    const { connection, other } = from
    const { crossesWan } = connection
    const rttMs = crossesWan ? wanRttMs : lanRttMs
    const isMapped = !crossesWan || (connection.natAddress ?? this.natAddress) === this.natAddress
    if ((crossesWan && this.isWanDown) || (!isMapped && !from.isClient))
      return void this.#world.after(retryMs, undefined, () => this.#transmit(from, 2 * retryMs))
    connection.natAddress ??= this.natAddress
    for (const segment of from.unsent.splice(0)) {
      const isRefused = !isMapped || (other.destroyed && typeof segment !== 'string')
      if (isRefused) this.#world.after(rttMs, from.host, () => from.receive('rst'))
      else if (segment !== 'syn') this.#world.after(rttMs / 2, other.host, () => other.receive(segment))
      else {
        // The kernel answers even if the process is paused.
        this.#world.after(rttMs, from.host, () => from.receive('syn-ack'))
        this.#world.after(rttMs, other.host, () => other.emit('accept'))
      }
    }
  }
}
