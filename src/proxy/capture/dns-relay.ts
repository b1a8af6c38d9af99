/**
 * Passes captured DNS messages to the name server that the app has addressed. The bytes stay as they are in both directions, so signed messages, updates and
 * zone transfers work, and the app applies its own timeouts and its own choice of the next server.
 */
import { createSocket } from 'node:dgram'
import { connect, isIPv6, type Socket } from 'node:net'
import { readQuery } from '../../wire/dns/query.ts'
import { rcodes } from '../../wire/dns/records.ts'
import { reply } from './mesh-dns.ts'

/** `timeoutMs` is the longest timeout that resolv.conf can set. Each query in flight holds a file descriptor. */
const limits = { timeoutMs: 30_000, inFlight: 1024 } as const
const dnsPort = 53

/** Returns undefined for a message that the sidecar does not answer itself. */
export type OwnAnswer = (message: Buffer) => Promise<Buffer | undefined> | undefined

export class DnsRelay {
  readonly #answer: OwnAnswer
  readonly #onLoop: () => void
  /** Functions that cancel the queries and connections in flight, oldest first. */
  readonly #inFlight = new Set<() => void>()
  /**
   * The relay's own queries and connections. They are redirected back to it if the firewall rules exempt a user other than the sidecar's.
   */
  readonly #ownFlows = new Set<string>()

  constructor(answer: OwnAnswer, onLoop: () => void) {
    this.#answer = answer
    this.#onLoop = onLoop
  }

  /** Answers a UDP query itself or relays it to `server`. Resolves with undefined if the server does not respond. */
  async udp(message: Buffer, server: string, clientPort: number): Promise<Buffer | undefined> {
    const flowOf = (port: number) => `udp ${port} ${server} ${message.toString('hex', 0, 2)}`
    if (!this.#ownFlows.has(flowOf(clientPort))) return this.#answer(message) ?? this.#exchange(message, server, flowOf)
    this.#onLoop()
    return serverFailure(message)
  }

  /** Serves a connection until either side closes it. The server is dialed for the first message that is not about a name in the mesh. */
  async tcp(client: Socket, server: string): Promise<void> {
    const flowOf = (port: number | undefined) => `tcp ${port} ${server}`
    if (this.#ownFlows.has(flowOf(client.remotePort))) {
      this.#onLoop()
      return void client.destroy()
    }
    let upstream: Socket | undefined
    let flow = ''
    const close = () => {
      this.#inFlight.delete(close)
      this.#ownFlows.delete(flow)
      client.destroy()
      upstream?.destroy()
    }
    const dial = () => {
      const socket = connect({ host: server, port: dnsPort, allowHalfOpen: true, noDelay: true }).on('error', close)
      // Node binds the local port in the next tick.
      process.nextTick(() => socket.destroyed || this.#ownFlows.add((flow = flowOf(socket.localPort))))
      forEachMessage(socket, message => send(client, message)).then(() => client.destroySoon(), close)
      return socket
    }
    this.#admit(close)
    client.on('error', close).on('close', close)
    await forEachMessage(client, async message => {
      const own = this.#answer(message)
      await (own ? send(client, await own) : send((upstream ??= dial()), message))
    }).then(() => (upstream ?? client).end(), close)
  }

  close(): void {
    for (const cancel of this.#inFlight) cancel()
  }

  /**
   * Registers an in-flight query. At the limit, the oldest one is cancelled, so that a silent server cannot block the queries to the
   * others.
   */
  #admit(cancel: () => void): void {
    if (this.#inFlight.size >= limits.inFlight) this.#inFlight.values().next().value!()
    this.#inFlight.add(cancel)
  }

  /**
   * Sends one UDP query and waits for the response. The socket is connected and has a port of its own, so only that server can reply (RFC
   * 5452).
   */
  #exchange(message: Buffer, server: string, flowOf: (port: number) => string): Promise<Buffer | undefined> {
    return new Promise(resolve => {
      const socket = createSocket(isIPv6(server) ? 'udp6' : 'udp4')
      let flow = ''
      const finish = (response?: Buffer) => {
        if (!this.#inFlight.delete(finish)) return
        this.#ownFlows.delete(flow)
        clearTimeout(timer)
        socket.close()
        resolve(response)
      }
      const timer = setTimeout(finish, limits.timeoutMs).unref()
      this.#admit(finish)
      // An ICMP error cannot be passed on to the app, so answer SERVFAIL, which likewise makes the app try its next server at once.
      socket.on('error', () => finish(serverFailure(message)))
      socket.on('message', response => response.subarray(0, 2).equals(message.subarray(0, 2)) && finish(response))
      socket.once('connect', () => {
        if (!this.#inFlight.has(finish)) return
        this.#ownFlows.add((flow = flowOf(socket.address().port)))
        socket.send(message, error => error && finish(serverFailure(message)))
      })
      socket.connect(dnsPort, server)
    })
  }
}

function serverFailure(message: Buffer): Buffer | undefined {
  const read = readQuery(message)
  return read.kind === 'query' ? reply(read.query, rcodes.serverFailure) : undefined
}

/** Reads messages with a two-byte length prefix, each after the previous one was handled. Resolves when the other side has ended. */
async function forEachMessage(socket: Socket, handle: (message: Buffer) => Promise<void>): Promise<void> {
  let bytes = Buffer.alloc(0)
  for await (const chunk of socket.iterator({ destroyOnReturn: false })) {
    bytes = Buffer.concat([bytes, chunk as Buffer])
    while (bytes.length >= 2 && bytes.length >= 2 + bytes.readUInt16BE(0)) {
      const end = 2 + bytes.readUInt16BE(0)
      await handle(bytes.subarray(2, end))
      bytes = bytes.subarray(end)
    }
  }
}

/** Sends a message with its length prefix. Resolves when the kernel has accepted it, so that a slow reader slows its sender. */
function send(socket: Socket, message: Buffer | undefined): Promise<void> {
  return new Promise(resolve => {
    if (message === undefined) return resolve()
    socket.write(Buffer.concat([Buffer.from([message.length >> 8, message.length & 0xff]), message]), () => resolve())
  })
}
