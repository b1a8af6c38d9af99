/**
 * Keeps one port of the plan open. If it cannot be bound, for example because it is in use, the error is logged and binding is retried.
 * The other listeners are not affected.
 */
import { createServer, isIP, type AddressInfo, type Server, type Socket } from 'node:net'
import type { ClientSocket } from './client-socket.ts'
import { acceptRawSockets, RawSocket } from '../../lib/node-internals/raw-socket.ts'
import { Backoff } from '../../lib/time/backoff.ts'
import { MeshError, messageOf } from '../../lib/errors.ts'
import type { Logger } from '../../lib/log.ts'
import { useSharedBuffer, socketOptions } from '../../lib/node-internals/socket-reads.ts'
import { ListeningSockets, shortenPath } from './listening-sockets.ts'

export interface ListenAddress {
  address: string
  port: number
  socketPath?: string | undefined
  socketMode?: string | undefined
}

/**
 * Set `plain` if the connections are read directly, not by TLS or `node:http2`. With `plain: 'raw'`, `onConnection` gets a `RawSocket` where
 * possible.
 */
type Accepting =
  | { plain?: boolean; onConnection: (socket: Socket) => void }
  | { plain: 'raw'; onConnection: (socket: ClientSocket) => void }

export type ListenerOptions = Accepting & {
  at: ListenAddress
  /** Identifies the socket in `sockets` and in log lines. */
  purpose: string
  logger: Logger
  /** The listening sockets of the proxy. */
  sockets?: ListeningSockets
  /** Only the first failure is logged, as a warning. Set it if the proxy can do without the port. */
  logsOnce?: boolean
  /** If set, the proxy is ready even without the port, and the first failure is logged at this level. */
  optional?: 'warn' | 'debug'
  /**
   * The address may be a name that only other hosts can resolve. The proxy is then ready without the port, which is bound if the name
   * resolves later.
   */
  mayNotResolve?: boolean
  /** Called for each failed attempt, with the IP address if there was one. Returning false stops the retries. */
  onFailure?: (code: string, ip: string | undefined) => boolean
}

/** How long the first attempt waits for a name that may not resolve. */
const lookupWaitMs = 1000

export class Listener {
  readonly #options: ListenerOptions
  readonly #sockets: ListeningSockets
  readonly #backoff = new Backoff({ firstMs: 250, maxMs: 5000, jitter: 0.2 })
  readonly #firstAttempt: Promise<void>
  #attempted: () => void = () => {}
  #onListening: (() => void)[] = []
  #server: Server | undefined
  #retry: NodeJS.Timeout | undefined
  #hasFailed = false
  #isUnresolved = false
  #closed = false

  constructor(options: ListenerOptions) {
    this.#options = options
    this.#sockets = options.sockets ?? new ListeningSockets()
    this.#firstAttempt = new Promise(resolve => {
      this.#attempted = resolve
    })
    const proceed = () => {
      this.#isUnresolved = true
      this.#attempted()
    }
    const timer = options.mayNotResolve && isIP(options.at.address) === 0 ? setTimeout(proceed, lookupWaitMs).unref() : undefined
    void this.#listen().finally(() => clearTimeout(timer))
  }

  /** Resolves when the first attempt has succeeded or failed. */
  firstAttempt(): Promise<void> {
    return this.#firstAttempt
  }

  /** Calls back when the port is bound; at once if it already is. */
  whenListening(callback: () => void): void {
    if (this.listening) callback()
    this.#onListening.push(callback)
  }

  get listening(): boolean {
    return this.#server?.listening === true
  }

  /** True if the port is bound, or only waits for a name that may not resolve. */
  get isReady(): boolean {
    return this.listening || this.#isUnresolved
  }

  /** The bound port, or undefined. */
  get port(): number | undefined {
    const address = this.#server?.address()
    return typeof address === 'object' && address !== null ? (address satisfies AddressInfo).port : undefined
  }

  /** Stops accepting. Open connections stay. */
  close(): void {
    if (this.#closed) return
    this.#closed = true
    clearTimeout(this.#retry)
    if (this.#server) this.#sockets.release(this.#server)
    this.#sockets.report(this, undefined)
    this.#attempted()
  }

  /** Keeps accepting for this time, while another listener takes over its purpose. */
  closeAfter(delayMs: number): void {
    if (!this.#server?.listening) return this.close()
    this.#sockets.retire(this.#server)
    setTimeout(() => this.close(), delayMs).unref()
  }

  async #listen(): Promise<void> {
    const {
      at,
      purpose,
      logger,
      plain = false,
      onConnection,
      onFailure,
      optional,
      logsOnce = optional,
      mayNotResolve = false,
    } = this.#options
    this.#retry = undefined
    if (this.#sockets.stopped) return this.#attempted()
    const { address, port, socketPath: path, socketMode } = at
    const beganMs = performance.now()
    const fields = { purpose, address: path ?? address, port: path === undefined ? port : undefined }
    try {
      const accept = plain ? (socket: Socket) => onConnection(socket instanceof RawSocket ? socket : useSharedBuffer(socket)) : onConnection
      const make = () => createServer(socketOptions, accept)
      const server = await this.#sockets.listen(purpose, { address, port, path, mode: modeOf(socketMode) }, make)
      if (this.#closed || this.#sockets.stopped) this.#sockets.release(server)
      else this.#accept(server, fields)
    } catch (error) {
      if (this.#closed || this.#sockets.stopped) return
      const { code = messageOf(error), syscall, address: ip } = error as NodeJS.ErrnoException & { address?: string }
      if (onFailure?.(code, ip) === false) return
      this.#isUnresolved = mayNotResolve && syscall === 'getaddrinfo'
      const waitMs = Math.round(this.#backoff.nextMs())
      const next = code === 'ENAMETOOLONG' ? shortenPath : 'free the address or register another one'
      const level = !logsOnce && !this.#isUnresolved ? 'error' : this.#hasFailed ? 'debug' : (optional ?? 'warn')
      this.#hasFailed = true
      const text = this.#isUnresolved ? 'the name does not resolve here, so it is only advertised' : `cannot listen: ${next}`
      logger[level]({ ...fields, code, retryMs: waitMs }, `${text}; retrying`)
      this.#retry = setTimeout(() => void this.#listen(), waitMs)
      this.#retry.unref()
      if (this.#isUnresolved || optional) return this.#sockets.report(this, undefined)
      const where = path ?? `${isIP(address) === 6 ? `[${address}]` : address}:${port}`
      const problem = new MeshError('unavailable', `cannot listen on ${where} for ${purpose} (${code}): ${next}`)
      this.#sockets.report(this, { error: problem, beganMs, retryNow: () => this.#retryNow() })
    } finally {
      this.#attempted()
    }
  }

  #retryNow(): void {
    if (this.#retry === undefined) return
    clearTimeout(this.#retry)
    void this.#listen()
  }

  #accept(server: Server, fields: object): void {
    const { logger } = this.#options
    this.#server = server
    if (this.#options.plain === 'raw') acceptRawSockets(server)
    server.on('error', error => logger.warn({ ...fields, error: error.message }, 'accepting a connection failed'))
    logger.debug({ ...fields, port: this.port }, 'listening')
    for (const callback of this.#onListening) callback()
    this.#sockets.report(this, undefined)
  }
}

/** Parses the socket mode of a registration. An invalid one makes the file accessible to its owner only. */
function modeOf(text: string | undefined): number | undefined {
  if (text === undefined) return undefined
  return /^[0-7]{1,4}$/.test(text) ? Number.parseInt(text, 8) : 0o600
}
