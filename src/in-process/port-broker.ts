/**
 * The port broker gives child processes and worker threads a loopback port for any mesh name, so that they can use real sockets. A client
 * connects, sends the line `SECRET KEY`, and gets one JSON response. If the key is `hostsKey`, it gets another response after each change.
 * The secret is in the environment, so other users cannot open ports.
 */
import { randomUUID, timingSafeEqual } from 'node:crypto'
import { once } from 'node:events'
import { createServer, type AddressInfo, type Socket } from 'node:net'
import { LineReader } from '../lib/text/line-reader.ts'
import type { NameResolver } from '../proxy/by-name/name-resolver.ts'
import { brokerVariable, hostsKey, rowOf } from './inherited-ports.ts'

const limits = { lineLength: 1024, timeoutMs: 30_000, hostsEveryMs: 250 } as const

export interface PortBroker {
  env: Record<string, string>
  close(): void
}

function sendHosts(socket: Socket, resolver: NameResolver): void {
  let self: NameResolver['self']
  let sent = ''
  const send = () => {
    if (resolver.self === self || socket.writableLength > 0) return
    self = resolver.self
    const line = `${JSON.stringify({ importedHosts: self?.importedHosts, localHosts: self?.localHosts, namedPorts: self?.namedPorts })}\n`
    if (self && line !== sent) socket.write((sent = line))
  }
  const timer = setInterval(send, limits.hostsEveryMs).unref()
  socket.setTimeout(0).on('close', () => clearInterval(timer))
  send()
}

export async function startPortBroker(resolver: NameResolver): Promise<PortBroker> {
  const secret = Buffer.from(`${randomUUID()} `)
  const respond = async (socket: Socket, line: Buffer) => {
    if (line.length < secret.length || !timingSafeEqual(line.subarray(0, secret.length), secret)) return void socket.destroy()
    const key = line.subarray(secret.length).toString()
    if (key === hostsKey) return sendHosts(socket, resolver)
    const found = await resolver.resolve(key)
    if (!('reason' in found)) await found.bind()
    socket.end(JSON.stringify('reason' in found ? found.text : rowOf(found)))
  }
  const server = createServer(socket => {
    const close = () => socket.destroy()
    const lines = new LineReader(limits.lineLength, line => void respond(socket, Buffer.from(line)))
    socket.unref().setTimeout(limits.timeoutMs, close).on('error', close)
    socket.on('data', (chunk: Buffer) => {
      try {
        lines.push(chunk)
      } catch {
        close()
      }
    })
  })
  await once(server.listen({ port: 0, host: '127.0.0.1', exclusive: true }), 'listening')
  server.unref().on('error', () => {})
  const { port } = server.address() as AddressInfo
  return { env: { [brokerVariable]: `${port} ${secret.toString().trim()}` }, close: () => void server.close() }
}
