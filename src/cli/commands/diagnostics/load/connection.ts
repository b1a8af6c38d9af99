/** An HTTP/1.1 connection of the load generator. It reconnects if the server has closed it. */
import { connect, type Socket } from 'node:net'
import { ResponseReader, type Head } from './response-reader.ts'
import { closedEarly, Sender } from './sender.ts'

export interface Target {
  host: string
  port: number
  method: string
  /** The encoded request. */
  bytes: Buffer
  timeoutMs: number
}

export class Connection extends Sender {
  readonly #target: Target
  #socket: Socket | undefined
  #reader: ResponseReader
  #connected = false

  constructor(target: Target) {
    super(target.timeoutMs)
    this.#target = target
    this.#reader = new ResponseReader(target.method)
  }

  protected write(): void {
    const socket = (this.#socket ??= this.#open())
    socket.write(this.#target.bytes)
  }

  protected abort(): void {
    this.#socket?.destroy()
    this.#socket = undefined
  }

  #open(): Socket {
    const { host, port } = this.#target
    const socket = connect({ host, port, noDelay: true })
    this.#reader = new ResponseReader(this.#target.method)
    this.#connected = false
    socket.once('connect', () => (this.#connected = true))
    socket.on('data', (chunk: Buffer) => this.#read(socket, chunk))
    socket.on('error', error => this.#lost(socket, error.message))
    socket.on('close', () => this.#lost(socket, closedEarly))
    return socket
  }

  #read(socket: Socket, chunk: Buffer): void {
    if (socket !== this.#socket) return
    if (!this.isBusy) return this.abort()
    const head = this.#reader.push(chunk)
    if (head === undefined) return
    if (typeof head === 'string') return this.fail('malformed', head)
    if (!head.keepAlive) this.abort()
    this.#answer(head)
  }

  #lost(socket: Socket, reason: string): void {
    if (socket !== this.#socket) return
    const head = this.#reader.end()
    this.abort()
    if (head) this.#answer(head)
    else this.fail(this.#connected ? 'closed' : 'connect', reason)
  }

  #answer({ status, grpc, servedBy }: Head): void {
    this.answer({ status, grpc, servedBy, errorBody: this.#reader.errorBody, bodyBytes: this.#reader.bodyBytes })
  }
}
