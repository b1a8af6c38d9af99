/** A connection of the load generator: sends one request at a time and reports the end of the response. Reconnects if the server has closed it. */
import { connect, type Socket } from 'node:net'
import { ResponseReader } from './response-reader.ts'

/** The status of the response, or why there was none. */
export type Outcome = number | 'connect' | 'closed' | 'malformed' | 'timeout'

/** `reason` is the body of an error response, or the text of another failure. It is empty if there is none. */
type Done = (outcome: Outcome, reason: string) => void

export interface Target {
  host: string
  port: number
  method: string
  /** The encoded request. */
  bytes: Buffer
  timeoutMs: number
}

export class Connection {
  readonly #target: Target
  #socket: Socket | undefined
  #reader: ResponseReader
  #done: Done | undefined
  #deadline: NodeJS.Timeout | undefined
  #startedMs = 0
  #connected = false

  constructor(target: Target) {
    this.#target = target
    this.#reader = new ResponseReader(target.method)
  }

  /** Call it only after the previous request has ended. */
  send(done: Done): void {
    this.#done = done
    this.#startedMs = performance.now()
    // One timer for the whole connection: a timer for each request would cost more than the request.
    this.#deadline ??= setInterval(() => this.#checkTime(), Math.max(10, this.#target.timeoutMs / 4))
    const socket = (this.#socket ??= this.#open())
    socket.write(this.#target.bytes)
  }

  close(): void {
    clearInterval(this.#deadline)
    this.#done = undefined
    this.#drop()
  }

  #open(): Socket {
    const { host, port } = this.#target
    const socket = connect({ host, port, noDelay: true })
    this.#reader = new ResponseReader(this.#target.method)
    this.#connected = false
    socket.once('connect', () => (this.#connected = true))
    socket.on('data', chunk => this.#read(socket, chunk))
    socket.on('error', error => this.#lost(socket, error.message))
    socket.on('close', () => this.#lost(socket, 'the connection was closed before the response ended'))
    return socket
  }

  #read(socket: Socket, chunk: Buffer): void {
    if (socket !== this.#socket) return
    if (this.#done === undefined) return this.#drop()
    const head = this.#reader.push(chunk)
    if (head === undefined) return
    if (typeof head === 'string') return this.#finish('malformed', head)
    if (!head.keepAlive) this.#drop()
    this.#finish(head.status, this.#reader.errorBody)
  }

  #lost(socket: Socket, reason: string): void {
    if (socket !== this.#socket) return
    const head = this.#reader.end()
    this.#drop()
    if (head) this.#finish(head.status, this.#reader.errorBody)
    else this.#finish(this.#connected ? 'closed' : 'connect', reason)
  }

  #checkTime(): void {
    if (this.#done && performance.now() - this.#startedMs > this.#target.timeoutMs) this.#finish('timeout', 'no response within --timeout')
  }

  #finish(outcome: Outcome, reason: string): void {
    const done = this.#done
    if (!done) return
    this.#done = undefined
    if (typeof outcome === 'string') this.#drop()
    done(outcome, reason)
  }

  #drop(): void {
    this.#socket?.destroy()
    this.#socket = undefined
  }
}
