/** The parts that the benchmark shares with its processes of customers. */
import { get } from 'node:http'
import { connect, type Socket } from 'node:net'
import { setTimeout as delay } from 'node:timers/promises'

/** What a connection to the vendor's database asks for, with its first byte. */
export const requests = { echo: 'e', download: 'd', upload: 'u' } as const

export type Task =
  | { kind: 'start'; token: string; hasDatabase: boolean }
  /** One request to the vendor's HTTP app. */
  | { kind: 'call' }
  /** Opens connections to the vendor's database, and keeps them. */
  | { kind: 'pool'; count: number }
  /** Sends a query on this many pooled connections. */
  | { kind: 'query'; count: number }
  /** Opens connections to the database that never read. With a count of 0, closes them. */
  | { kind: 'flood'; count: number; request: keyof typeof requests }
  | { kind: 'rotate' }
  | { kind: 'trusts'; rootPem: string }

export type Order = Task & { id: number; number: number }

/** Makes one call over a new connection. */
export function answers(port: number, host = '127.0.0.1'): Promise<boolean> {
  return new Promise(resolve => {
    const options = { host, port, agent: false, signal: AbortSignal.timeout(60_000) }
    get(options, response => resolve(response.resume().statusCode === 200)).on('error', () => resolve(false))
  })
}

const block = Buffer.alloc(64 * 1024)

export function writeForever(socket: Socket): void {
  const write = () => {
    while (socket.writable && socket.write(block));
  }
  socket.on('drain', write)
  write()
}

/** Opens 500 connections a second that send `first`, and never read. */
export async function flood(port: number, count: number, first: string, isUpload: boolean): Promise<Socket[]> {
  const sockets: Socket[] = []
  while (sockets.length < count) {
    const socket = connect(port, '127.0.0.1').on('error', () => {})
    socket.pause().write(first)
    if (isUpload) writeForever(socket)
    if (sockets.push(socket) % 10 === 0) await delay(20)
  }
  return sockets
}
