/** Calls app.ts over HTTP/1.1 or HTTP/2, with windows so large that only the path limits a stream. */
import { Agent, request as httpRequest } from 'node:http'
import { connect, type ClientHttp2Session, type Http2Session } from 'node:http2'
import type { Readable, Writable } from 'node:stream'
import { setTimeout as delay } from 'node:timers/promises'

export const protocols = ['http', 'http2', 'grpc', 'tcp'] as const
export type Protocol = (typeof protocols)[number]
export const appPorts: Record<Protocol, number> = { http: 9001, tcp: 9001, http2: 9002, grpc: 9002 }
export const isHttp2 = (protocol: Protocol) => appPorts[protocol] === appPorts.http2

export const largeWindows = { settings: { initialWindowSize: 1 << 25 }, maxSessionMemory: 1000 }
export const openWindow = (session: Http2Session) => session.setLocalWindowSize(1 << 27)
const chunk = Buffer.alloc(65_536)

/** Writes `bytes` as fast as they are accepted. */
export function pump(to: Writable, bytes: number): void {
  for (let left = bytes; left > 0; left -= chunk.length)
    if (!to.write(chunk.subarray(0, left))) return void to.once('drain', () => pump(to, left - chunk.length))
  to.end()
}

/** Writes `bytes` four times a second. */
export function trickle(to: Writable, seconds: number, bytes: number): void {
  let left = seconds * 4
  const timer = setInterval(() => (left-- > 0 ? to.write(chunk.subarray(0, bytes)) : to.end()), 250)
  to.once('close', () => clearInterval(timer))
}

export interface CallOptions {
  /** Writes the body of a POST. */
  send?: (request: Writable) => void
  onResponse?: (response: Readable, status: number) => void
  /** On a connection of its own. */
  fresh?: boolean
  /** Cancels the call after this time; 60 by default. */
  seconds?: number
}
export const post: CallOptions = { send: request => request.end('x') }

export interface Result {
  /** Undefined for a complete response with status 200. */
  error: string | undefined
  /** The start of the body. */
  text: string
  bytes: number
  beganMs: number
  ms: number
}

export class Client {
  /** Bytes of all response bodies so far. */
  received = 0
  readonly #target: { host: string; port: number } | { socketPath: string }
  readonly #protocol: Protocol
  readonly #streamWindow: number
  readonly #agent = new Agent({ keepAlive: true, keepAliveMsecs: 3_600_000 })
  #session: ClientHttp2Session | undefined

  constructor(
    target: { host: string; port: number } | { socketPath: string },
    protocol: Protocol,
    streamWindow = largeWindows.settings.initialWindowSize,
  ) {
    this.#target = target
    this.#protocol = protocol
    this.#streamWindow = streamWindow
  }

  /** A client of the same target with connections of its own. */
  another(streamWindow?: number): Client {
    return new Client(this.#target, this.#protocol, streamWindow)
  }

  call(path = '/', { send, onResponse, fresh, seconds = 60 }: CallOptions = {}): Promise<Result> {
    const client = fresh ? this.another() : this
    return new Promise(resolve => {
      const seen = { text: '', bytes: 0, beganMs: performance.now() }
      const finish = (error: string | undefined) => {
        clearTimeout(timer)
        resolve({ ...seen, error, ms: performance.now() - seen.beganMs })
        if (fresh) setImmediate(() => client.close())
      }
      const request = client.#open(send ? 'POST' : 'GET', path, (status, response) => {
        response.on('data', (data: Buffer) => {
          seen.text ||= data.toString('latin1', 0, 200)
          seen.bytes += data.length
          this.received += data.length
        })
        response.on('error', () => finish('reset'))
        response.on('end', () => finish(status !== 200 ? `status ${status}` : response.rstCode ? 'reset' : undefined))
        onResponse?.(response, status)
      })
      request.on('error', (error: NodeJS.ErrnoException) => finish(error.code ?? error.message))
      request.on('close', () => setImmediate(finish, 'reset'))
      const timer = setTimeout(() => {
        finish('timeout')
        request.cancel()
      }, seconds * 1000)
      if (send) send(request)
      else request.end()
    })
  }

  /** Calls at a fixed rate, whether or not earlier calls have returned. */
  async steady(perSecond: number, seconds: number, options: CallOptions = {}): Promise<Result[]> {
    const call = (i: number) => delay((i * 1000) / perSecond).then(() => this.call('/', options))
    return Promise.all(Array.from({ length: perSecond * seconds }, (_, i) => call(i)))
  }

  close(): void {
    this.#agent.destroy()
    this.#session?.destroy()
  }

  #open(
    method: string,
    path: string,
    onResponse: (status: number, body: Readable & { rstCode?: number }) => void,
  ): Writable & { cancel(): void } {
    const target = this.#target
    if (!isHttp2(this.#protocol) || 'socketPath' in target) {
      const request = httpRequest({ ...target, method, path, agent: this.#agent }, response => onResponse(response.statusCode!, response))
      // A reset discards what the kernel has queued, which would occupy a slow link for long.
      return Object.assign(request, { cancel: () => (request.socket?.remotePort ? request.socket.resetAndDestroy() : request.destroy()) })
    }
    if (!this.#session || this.#session.closed || this.#session.destroyed) {
      const options = { ...largeWindows, settings: { initialWindowSize: this.#streamWindow } }
      this.#session = connect(`http://${target.host}:${target.port}`, options, session => session.destroyed || openWindow(session)).on(
        'error',
        () => {},
      )
    }
    const abort = new AbortController()
    const stream = this.#session.request({ ':method': method, ':path': path }, { signal: abort.signal })
    stream.on('response', headers => onResponse(headers[':status']!, stream))
    return Object.assign(stream, { cancel: () => abort.abort() })
  }
}
