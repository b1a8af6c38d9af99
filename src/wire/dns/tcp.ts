/**
 * DNS over TCP (RFC 7766): messages with a two-byte length prefix, answered in order. Limits: connections in total and for each address,
 * time between messages, and message length. A connection is not read while a message is being answered.
 */
import type { Server, Socket } from 'node:net'
import { createServer } from 'node:net'
import type { Clock, Timer } from '../../lib/clock.ts'
import { originOf, originText } from '../../lib/net/origin.ts'

export const tcpLimits = {
  maxConnections: 1024,
  maxConnectionsPerAddress: 128,
  /** Time from the opening, or the last reply, until the next message is complete. Partial data does not extend it. */
  messageTimeoutMs: 8_000,
  /** Queries are a name and a few options, and far shorter than this. */
  maxMessageBytes: 4_096,
} as const

export type Respond = (message: Buffer) => Buffer | undefined | Promise<Buffer | undefined>

export interface TcpOptions {
  respond: Respond
  clock: Clock
  onConnections: (count: number) => void
}

export interface TcpServer {
  server: Server
  close(): Promise<void>
}

/** A server that is not yet listening. */
export function createTcpServer(options: TcpOptions): TcpServer {
  const open = new Set<Socket>()
  const perAddress = new Map<string, number>()
  // Allow half-open sockets: a client may close its side after its last query, and Node would otherwise close ours before the reply.
  const server = createServer({ noDelay: true, allowHalfOpen: true }, socket => {
    const origin = originOf(server, socket)
    if (!origin) return void socket.destroy()
    const address = originText(origin)
    const here = perAddress.get(address) ?? 0
    if (open.size >= tcpLimits.maxConnections || here >= tcpLimits.maxConnectionsPerAddress) {
      socket.destroy()
      return
    }
    open.add(socket)
    perAddress.set(address, here + 1)
    options.onConnections(open.size)
    socket.on('close', () => {
      open.delete(socket)
      const left = perAddress.get(address)! - 1
      if (left === 0) perAddress.delete(address)
      else perAddress.set(address, left)
      options.onConnections(open.size)
    })
    serve(socket, options)
  })
  const close = async () => {
    for (const socket of open) socket.destroy()
    await new Promise<void>(resolve => server.close(() => resolve()))
  }
  return { server, close }
}

function serve(socket: Socket, { respond, clock }: TcpOptions): void {
  let received: Buffer = Buffer.alloc(0)
  let busy = false
  let ended = false
  let timer: Timer | undefined
  const awaitMessage = () => {
    timer?.cancel()
    timer = clock.after(tcpLimits.messageTimeoutMs, () => socket.destroy())
  }
  const next = async () => {
    if (busy) return
    busy = true
    try {
      for (let message = take(); message; message = take()) {
        // A connection with a query in progress is not idle (RFC 7766, 3). A recursor that is asked has its own timeout.
        timer?.cancel()
        const reply = await respond(message)
        if (socket.destroyed) return
        awaitMessage()
        if (reply && !socket.write(Buffer.concat([lengthPrefix(reply), reply]))) {
          await drained(socket)
          if (socket.destroyed) return
          awaitMessage()
        }
      }
    } finally {
      busy = false
    }
    if (ended) socket.end()
    else socket.resume()
  }
  /** Removes the next complete message from the receive buffer. */
  const take = (): Buffer | undefined => {
    if (socket.destroyed || received.length < 2) return undefined
    const length = received.readUInt16BE(0)
    if (length > tcpLimits.maxMessageBytes) {
      socket.destroy()
      return undefined
    }
    if (received.length < 2 + length) return undefined
    const message = received.subarray(2, 2 + length)
    received = received.subarray(2 + length)
    return message
  }
  awaitMessage()
  socket.on('error', () => socket.destroy())
  socket.on('close', () => timer?.cancel())
  socket.on('end', () => {
    ended = true
    void next()
  })
  socket.on('data', (chunk: Buffer) => {
    // Stop reading until the received messages are answered.
    socket.pause()
    received = received.length === 0 ? chunk : Buffer.concat([received, chunk])
    void next()
  })
}

function lengthPrefix(reply: Buffer): Buffer {
  return Buffer.from([reply.length >> 8, reply.length & 0xff])
}

function drained(socket: Socket): Promise<void> {
  return new Promise(resolve => {
    const done = () => {
      socket.off('drain', done)
      socket.off('close', done)
      resolve()
    }
    socket.on('drain', done)
    socket.on('close', done)
  })
}
