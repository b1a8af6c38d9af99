/**
 * The connection of a client agent to one of its servers: HTTP/2 over TLS, reopened to any server when it breaks. The agent sends pings,
 * because a host that vanishes does not close its connections.
 */
import { randomUUID } from 'node:crypto'
import { connect as connectHttp2, constants, type ClientHttp2Session, type IncomingHttpHeaders } from 'node:http2'
import type { Socket } from 'node:net'
import type { Duplex } from 'node:stream'
import { hostPort } from '../../../lib/net/address.ts'
import { pause } from '../../../lib/time/abort.ts'
import { Backoff } from '../../../lib/time/backoff.ts'
import type { Clock, Timer } from '../../../lib/clock.ts'
import { MeshError, messageOf, type ErrorCode } from '../../../lib/errors.ts'
import { readLimited } from '../../../lib/net/read-limited.ts'
import type { Logger } from '../../../lib/log.ts'
import { readAhead } from '../../lib/read-ahead.ts'
import { Tunnel } from '../../lib/tunnel.ts'
import { protocol } from '../../../lib/version.ts'
import { agentProcess, type Generations, Greeting, nodeApi, translateWanHeader } from '../../../wire/cluster/node-link.ts'
import { dial, firstHeadStartMs, serversOf, type ServerAddress } from './dial.ts'
import { LinkPings, pingEveryMs } from './pings.ts'
import type { ServerLink } from './server-link.ts'

/** The certificate, key and trust roots that the agent has had since it joined. */
export interface NodeIdentity {
  certPem: string
  privateKeyPem: string
  roots: readonly string[]
  trustDomain: string
  datacenter: string
}

/**
 * What the agent has stored about its cluster's servers. It is updated by each greeting, in which a server states the cluster's generation
 * and lists the servers.
 */
export interface SeenServers {
  /** The highest cluster generation that this agent has seen. A server with a lower one was replaced by a restore from backup. */
  readonly generation: number
  /** Called with each greeting of a server. `from` is that server's address. */
  greeted(greeting: Greeting, from: ServerAddress): void
}

export interface ConnectionOptions {
  /** Returns the addresses of the servers. Called for each connection attempt. */
  addresses: () => readonly ServerAddress[]
  identity: () => NodeIdentity
  /** Called when the server refuses the agent's certificate. */
  onRefused?: () => void
  /** If absent, the agent requests no greeting, and so also accepts servers that were replaced. */
  seen?: SeenServers
  /** Returns true while requests are in flight that would fail if the connection closed. */
  isBusy?: () => boolean
  translateWanAddrs?: boolean
  clock: Clock
  logger: Logger
  random?: () => number
}

/** Number of pings between two greetings, which refresh the list of servers. */
const pingsPerGreeting = 30
/** The second greeting comes early, because servers that start together do not know each other at first. */
const pingsToSecondGreeting = 5
const helloTimeoutMs = 15_000
/** While the agent is connected to a fallback server, it tries the preferred servers at this interval. */
const betterEveryMs = 15_000
const callTimeoutMs = 30_000
/**
 * For this long after a lost connection, the retry delay is capped at `restartWaitMs`. A restarting server is back soon, and relayed
 * requests wait only 7 s for it.
 */
const restartMs = 15_000
const restartWaitMs = 1000
const maxAnswerBytes = 64 * 1024 * 1024
const windowBytes = 1024 * 1024
const ownProcess = { [agentProcess]: randomUUID() }

interface Opened {
  session: ClientHttp2Session
  socket: Socket
  connectMs: number
  greeting: Greeting | undefined
}

export class Connection implements ServerLink {
  readonly #options: ConnectionOptions
  readonly #listeners = new Set<() => void>()
  readonly #backoff: Backoff
  #session: ClientHttp2Session | undefined
  #timer: Timer | undefined
  /** Servers tried in the current round. A round starts when a connection closes, or when all servers were tried. */
  readonly #tried = new Set<string>()
  /** The server of the last connection. Other servers of equal rank are tried first. */
  #former = ''
  /** Whether the `#former` server went silent instead of closing the connection, in which case its host may have vanished. */
  #isFormerSilent = false
  /** When the last working connection closed. */
  #lostMs = Number.NEGATIVE_INFINITY
  #closed = false
  #better: Timer | undefined
  /** The last error of each server, by address, so that a repeated error is logged only once. */
  readonly #problems = new Map<string, string>()
  /** The servers whose last TCP connection attempt has failed. */
  readonly #down = new Set<string>()
  #pings: LinkPings | undefined
  lastHeardMs: number | undefined
  /** The connected server. */
  server: ServerAddress | undefined

  constructor(options: ConnectionOptions) {
    this.#options = options
    this.#backoff = new Backoff({ firstMs: 200, maxMs: 5000, jitter: 0.5 }, options.random)
  }

  get isUp(): boolean {
    return this.#session !== undefined && !this.#session.closed && !this.#session.destroyed
  }

  /** True once every server has failed to accept a TCP connection. A slow or frozen server still accepts one. */
  get isCutOff(): boolean {
    return !this.isUp && this.#options.addresses().every(each => this.#down.has(nameOf(each)))
  }

  onChange(listener: () => void): { close(): void } {
    this.#listeners.add(listener)
    return { close: () => void this.#listeners.delete(listener) }
  }

  /** Resolves after the first attempt at each address, or once connected. */
  async open(): Promise<void> {
    this.#tried.clear()
    do if (await this.#attempt()) return
    while (!this.#closed && this.#options.addresses().some(each => !this.#tried.has(nameOf(each))))
    this.#retry()
  }

  /** Reconnects with the current identity. In-flight requests fail. */
  renew(): void {
    this.#session?.destroy()
  }

  /** Switches from a fallback server to a preferred one as soon as one responds. Call this when the addresses may have changed. */
  async leaveFallback(): Promise<void> {
    this.#better?.cancel()
    const session = this.#session
    if (!session) {
      this.#tried.clear()
      this.#backoff.reset()
    }
    if (this.#closed || !session || !this.server) return
    const addresses = this.#options.addresses()
    const { host, port } = this.server
    if (addresses.some(each => each.host === host && each.port === port && !each.isFallback)) return
    for (const address of addresses.filter(each => !each.isFallback)) {
      try {
        ;(await this.#open(address)).session.destroy()
        if (this.#session === session) this.renew()
        return
      } catch (error) {
        this.#note(address, error)
      }
    }
    if (this.#session === session && !this.#closed) this.#better = this.#options.clock.after(betterEveryMs, () => void this.leaveFallback())
  }

  async call(path: string, body: Uint8Array, options: { signal?: AbortSignal; timeoutMs?: number } = {}): Promise<Buffer> {
    const session = this.#session
    if (!session || !this.isUp) throw this.#unreachable()
    const stream = session.request({ [constants.HTTP2_HEADER_METHOD]: 'POST', [constants.HTTP2_HEADER_PATH]: path, ...ownProcess })
    const { timeoutMs = callTimeoutMs, signal } = options
    const { clock } = this.#options
    let progressMs = clock.monotonicMs()
    // The link's round-trip time extends the timeout, and each chunk of the response restarts it.
    const expire = () => {
      const leftMs = progressMs + timeoutMs + 2 * this.#pings!.delayMs() - clock.monotonicMs()
      if (leftMs > 0) timer = clock.after(leftMs, expire)
      else stream.destroy(new Error(`no answer within ${timeoutMs / 1000} s`))
    }
    let timer = clock.after(timeoutMs, expire)
    const abort = () => stream.destroy(new Error('no longer wanted'))
    signal?.addEventListener('abort', abort, { once: true })
    try {
      return await answerOf(stream, body, () => (progressMs = clock.monotonicMs()))
    } catch (error) {
      if (error instanceof MeshError) {
        if (error.code === 'unauthorized') this.#options.onRefused?.()
        throw error
      }
      throw new MeshError('unavailable', `the server did not answer: ${messageOf(error)}`, { cause: error })
    } finally {
      timer.cancel()
      signal?.removeEventListener('abort', abort)
    }
  }

  tunnel(): Duplex {
    if (!this.#session || !this.isUp) throw this.#unreachable()
    return new Tunnel(
      this.#session.request({
        [constants.HTTP2_HEADER_METHOD]: 'CONNECT',
        [constants.HTTP2_HEADER_AUTHORITY]: nodeApi.tunnel,
        ...(this.#options.translateWanAddrs && { [translateWanHeader]: '1' }),
        ...ownProcess,
      }),
    )
  }

  close(): void {
    this.#closed = true
    this.#timer?.cancel()
    this.#better?.cancel()
    this.#session?.destroy()
    this.#listeners.clear()
  }

  #unreachable(): MeshError {
    const servers = this.#options.addresses().map(({ host, port }) => hostPort(host, port))
    return new MeshError('unavailable', `No cluster leader: no server of this cluster answers at ${servers.join(', ')}`)
  }

  /** Returns the next server to try. */
  #choose(): ServerAddress | undefined {
    const { addresses, random = Math.random } = this.#options
    const all = addresses()
    let left = all.filter(each => !this.#tried.has(nameOf(each)))
    if (left.length === 0) {
      this.#tried.clear()
      left = [...all]
    }
    const many = left.filter(each => each.isOneOfMany)
    const others = many.filter(each => nameOf(each) !== this.#former)
    // If the previous server went silent, try another configured server. The silent server may have listed only itself, although others are
    // alive.
    const named = this.#isFormerSilent ? left.find(each => !each.isFallback && nameOf(each) !== this.#former) : undefined
    return others[Math.floor(random() * others.length)] ?? named ?? many[0] ?? left[0]
  }

  /**
   * Tries one server, and more in parallel while none has responded, because a frozen server accepts the connection and then stays silent.
   */
  async #attempt(): Promise<boolean> {
    const over = new AbortController()
    const trying = new Set<Promise<void>>()
    let headStartMs = firstHeadStartMs
    let address = this.#choose()
    while (address || trying.size > 0) {
      if (address) {
        const ended: Promise<void> = this.#try(address, over).finally(() => trying.delete(ended))
        trying.add(ended)
      }
      const next = new AbortController()
      const isLast = !this.#mayTryAnother()
      await Promise.race([...trying, ...(isLast ? [] : [pause(this.#options.clock, headStartMs, next.signal)])])
      next.abort()
      // Connected. The next attempt starts when this connection closes.
      if (over.signal.aborted) return true
      // If all running attempts have failed, stop here: the caller retries after a backoff.
      address = !isLast && trying.size > 0 ? this.#choose() : undefined
      headStartMs *= 2
    }
    return false
  }

  /** Tries one server. The first to respond aborts the parallel attempts through `over`. */
  async #try(address: ServerAddress, over: AbortController): Promise<void> {
    this.#tried.add(nameOf(address))
    try {
      const opened = await this.#open(address, over.signal)
      const { session, greeting } = opened
      if (this.#closed || over.signal.aborted) return session.destroy()
      over.abort()
      this.#use(opened, address)
      if (greeting) this.#options.seen?.greeted(greeting, address)
    } catch (error) {
      if (!over.signal.aborted) this.#note(address, error)
    }
  }

  #mayTryAnother(): boolean {
    return !this.#closed && this.#options.addresses().some(each => !each.isFallback && !this.#tried.has(nameOf(each)))
  }

  /** Opens a connection. Fails if the server does not answer, or was replaced by a server restored from backup (`ReplacedServer`). */
  async #open(address: ServerAddress, over?: AbortSignal): Promise<Opened> {
    const { identity: identityNow, seen, clock, logger } = this.#options
    const identity = identityNow()
    const server = hostPort(address.host, address.port)
    const beganMs = clock.monotonicMs()
    const onTcpResult = (isConnected: boolean) => (isConnected ? this.#down.delete(server) : this.#down.add(server))
    const socket = await dial(address, serversOf(identity), { cert: identity.certPem, key: identity.privateKeyPem }, over, onTcpResult)
    const session = connectHttp2(`https://${server}`, {
      createConnection: () => readAhead(socket, windowBytes * 5),
      settings: { enablePush: false, initialWindowSize: windowBytes },
    })
    session.on('goaway', (_code, _stream, data?: Uint8Array) => {
      const reason = Buffer.from(data ?? []).toString('utf8')
      if (reason !== '') logger.warn({ server, reason }, 'the server is closing the connection')
    })
    await settled(session)
    const connectMs = clock.monotonicMs() - beganMs
    const timer = clock.after(helloTimeoutMs, () => session.destroy(new Error(`no answer within ${helloTimeoutMs / 1000} s`)))
    try {
      const greeting = seen && (await greet(session, seen.generation, clock))
      if (greeting?.refusal === undefined) return { session, socket, connectMs, greeting }
      // The refusal lists other servers, which this agent may not know yet.
      seen!.greeted(greeting, address)
      throw new MeshError('unavailable', greeting.refusal)
    } catch (error) {
      session.destroy()
      throw error
    } finally {
      timer.cancel()
    }
  }

  #note({ host, port }: ServerAddress, error: unknown): void {
    const server = hostPort(host, port)
    const text = messageOf(error)
    if (this.#problems.get(server) === text || this.#closed) return
    this.#problems.set(server, text)
    const what =
      error instanceof ReplacedServer ? 'refused a server that was replaced by another one' : 'a server cannot be reached; trying again'
    this.#options.logger.warn({ server, error: text }, what)
  }

  #use({ session, socket, connectMs }: Opened, address: ServerAddress): void {
    const { clock, logger } = this.#options
    session.setLocalWindowSize(windowBytes * 4)
    this.#session = session
    this.server = address
    this.#problems.delete(hostPort(address.host, address.port))
    const since = clock.monotonicMs()
    let isSilent = false
    this.lastHeardMs = since
    logger.info({ server: hostPort(address.host, address.port) }, 'connected to a server')
    session.on('close', () => {
      if (this.#session !== session) return
      this.#session = undefined
      this.#tried.clear()
      this.#former = nameOf(address)
      this.#isFormerSilent = isSilent
      // Reset the backoff only if the connection lasted, so that a server that closes at once is not retried in a tight loop.
      if (clock.monotonicMs() - since > pingEveryMs) {
        this.#backoff.reset()
        this.#lostMs = clock.monotonicMs()
      }
      this.#timer?.cancel()
      this.#better?.cancel()
      if (this.#closed) return
      logger.warn({ server: hostPort(address.host, address.port) }, 'the connection to the server ended')
      this.#notify()
      this.#retry()
    })
    const onSilence = () => {
      isSilent = true
      session.destroy(new Error('the server is unresponsive'))
    }
    const onAck = (count: number) => {
      this.lastHeardMs = clock.monotonicMs()
      if (count % pingsPerGreeting === pingsToSecondGreeting) void this.#greetAgain(session, address)
    }
    this.#pings = new LinkPings(session, { socket, clock, connectMs, onAck, onSilence })
    if (address.isFallback) this.#better = clock.after(betterEveryMs, () => void this.leaveFallback())
    this.#notify()
  }

  async #greetAgain(session: ClientHttp2Session, address: ServerAddress): Promise<void> {
    const { seen, isBusy, clock } = this.#options
    if (!seen) return
    try {
      const greeting = await greet(session, seen.generation, clock)
      seen.greeted(greeting, address)
      if (greeting.shouldMove && this.#hasOthers(address) && isBusy?.() !== true) session.destroy()
    } catch {
      // Ignore the error. If the connection has closed, the next ping notices that.
    }
  }

  /** Whether other servers of equal rank exist. */
  #hasOthers(address: ServerAddress): boolean {
    return this.#options.addresses().some(each => each.isOneOfMany && nameOf(each) !== nameOf(address))
  }

  #retry(): void {
    if (this.#closed) return
    const { clock, random = Math.random } = this.#options
    const waitMs = this.#backoff.nextMs()
    const mayRestart = clock.monotonicMs() - this.#lostMs < restartMs
    const mostMs = mayRestart ? restartWaitMs * (0.5 + 0.5 * random()) : Infinity
    this.#timer = clock.after(Math.min(waitMs, mostMs), () => void this.#attempt().then(ok => ok || this.#retry()))
  }

  #notify(): void {
    for (const listener of this.#listeners) listener()
  }
}

/** The error for a server that is still running, although the cluster has continued on another server that was restored from its backup. */
class ReplacedServer extends MeshError {
  constructor(own: number, seen: number) {
    super(
      'unavailable',
      `this server was replaced by another one, which was restored from its backup; stop it (its generation is ${own}, and this host has seen ${seen})`,
    )
  }
}

/**
 * Requests a server's greeting: its generation and the list of servers. Throws if the generation is lower than `seen`, the highest that
 * this agent knows.
 */
export async function greet(session: ClientHttp2Session, seen: number, clock: Clock): Promise<Greeting> {
  const stream = session.request({ [constants.HTTP2_HEADER_METHOD]: 'POST', [constants.HTTP2_HEADER_PATH]: nodeApi.hello })
  const hello: Generations = { generation: seen, nowMs: clock.nowMs(), protocol }
  const greeting = Greeting.parse(JSON.parse((await answerOf(stream, Buffer.from(JSON.stringify(hello)))).toString('utf8')))
  if (greeting.generation < seen) throw new ReplacedServer(greeting.generation, seen)
  return greeting
}

const nameOf = ({ host, port }: ServerAddress) => hostPort(host, port)

/** Waits for the server's HTTP/2 settings. A server that accepts no more connections closes them right after the TLS handshake. */
export function settled(session: ClientHttp2Session): Promise<void> {
  return new Promise((resolve, reject) => {
    session.on('error', reject)
    session.once('close', () => reject(new Error('the server closed the connection')))
    session.once('remoteSettings', () => resolve())
  })
}

/** Sends a request body and reads the response. If the server refuses, throws a MeshError with the server's code and message. */
export async function answerOf(stream: ReturnType<ClientHttp2Session['request']>, body: Uint8Array, onData?: () => void): Promise<Buffer> {
  const heard = new Promise<IncomingHttpHeaders>((resolve, reject) => {
    stream.once('response', resolve)
    stream.once('error', reject)
    stream.once('close', () => reject(new Error('the connection ended')))
  })
  stream.end(body)
  const headers = await heard
  const answer = await readLimited(stream, maxAnswerBytes, { onData })
  if (headers[constants.HTTP2_HEADER_STATUS as ':status'] === (200 as never)) return answer
  throw new MeshError((headers['error-code'] as ErrorCode | undefined) ?? 'internal', answer.toString('utf8'))
}
