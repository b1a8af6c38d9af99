/**
 * The sockets of the DNS server: UDP and TCP on one port. A datagram is answered in the same turn of the event loop unless a recursor or a
 * server must be asked. A UDP reply that the kernel does not accept is dropped, so that replies do not pile up in memory.
 */
import { createSocket, type Socket } from 'node:dgram'
import { isIP } from 'node:net'
import { systemClock, type Clock } from '../../../lib/clock.ts'
import { messageOf } from '../../../lib/errors.ts'
import type { Logger } from '../../../lib/log.ts'
import type { Registry } from '../../../lib/metrics.ts'
import type { AgentConfig } from '../../config/load.ts'
import { dnsMetrics } from './metrics.ts'
import { Recursors } from '../../../wire/dns/recursors.ts'
import type { Responder } from './responder.ts'
import { createTcpServer } from '../../../wire/dns/tcp.ts'
import { listenError } from '../../lib/listen-error.ts'

export type DnsSettings = Pick<AgentConfig, 'domain' | 'altDomain' | 'recursors' | 'dnsConfig'> & { translateWanAddrs?: boolean }

export interface DnsListenerOptions {
  address: string
  /** Port 0 picks any port that is free for both UDP and TCP. */
  port: number
  config: DnsSettings
  /** Called for the first configuration and after each reload. The returned function gives the responder for the next query. */
  responders: (config: DnsSettings, recursors: Recursors) => () => Responder
  logger: Logger
  metrics: Registry
  clock?: Clock
  random?: () => number
}

export interface DnsServer {
  port: number
  /** Applies new settings to queries that arrive from now on. */
  reload(config: Pick<AgentConfig, 'recursors' | 'dnsConfig'>): void
  close(): Promise<void>
}

const maxQueuedBytes = 4 * 1024 * 1024
/** Attempts to find a port that is free for both UDP and TCP, if `port` is 0. */
const maxPortAttempts = 10

export async function startDnsListener(options: DnsListenerOptions): Promise<DnsServer> {
  const { logger } = options
  const clock = options.clock ?? systemClock
  const metrics = dnsMetrics(options.metrics)
  let answerer = createAnswerer(options, options.config)
  const draining = new Set<Recursors>()

  const tcp = createTcpServer({
    clock,
    onConnections: count => metrics.connections.set(count),
    respond: async message => {
      const reply = await answerer.responder().respond(message, 'tcp')
      metrics.count('tcp', reply)
      return reply
    },
  })
  const { udp, port } = await bindBoth(tcp.server, options)
  udp.on('error', error => logger.warn({ error: messageOf(error) }, 'dns socket error'))
  tcp.server.on('error', error => logger.warn({ error: messageOf(error) }, 'dns socket error'))
  let closed = false
  const send = (reply: Buffer | undefined, toPort: number, toAddress: string) => {
    metrics.count('udp', reply)
    if (!reply || closed || udp.getSendQueueSize() > maxQueuedBytes) return
    // No callback: errors are ignored, as a datagram may get lost anyway.
    udp.send(reply, toPort, toAddress)
  }
  udp.on('message', (message, from) => {
    // A datagram from port 0 cannot be answered.
    if (from.port === 0) return
    const reply = answerer.responder().respond(message, 'udp')
    if (reply instanceof Promise) void reply.then(late => send(late, from.port, from.address))
    else send(reply, from.port, from.address)
  })
  logger.info({ address: options.address, port }, 'DNS server listening')
  return {
    port,
    reload(config) {
      const { recursors, drainMs } = answerer
      answerer = createAnswerer(options, { ...options.config, ...config })
      // Keep the previous recursors open until their in-flight queries have timed out.
      draining.add(recursors)
      clock.after(drainMs, () => {
        recursors.close()
        draining.delete(recursors)
      })
    },
    async close() {
      closed = true
      for (const each of [answerer.recursors, ...draining]) each.close()
      await Promise.all([tcp.close(), new Promise<void>(resolve => udp.close(() => resolve()))])
    },
  }
}

/** Creates the responder and the recursors for one configuration. */
function createAnswerer({ responders, clock = systemClock, random = Math.random }: DnsListenerOptions, config: DnsSettings) {
  const { recursors: addresses, dnsConfig } = config
  const timeoutMs = dnsConfig.recursorTimeoutMs
  const recursors = new Recursors({ addresses, strategy: dnsConfig.recursorStrategy, timeoutMs, clock, random })
  return { responder: responders(config, recursors), recursors, drainMs: timeoutMs * Math.max(1, addresses.length) }
}

async function bindBoth(
  tcp: ReturnType<typeof createTcpServer>['server'],
  options: DnsListenerOptions,
): Promise<{ udp: Socket; port: number }> {
  const { address, logger } = options
  for (let attempt = 1; ; attempt++) {
    try {
      await new Promise<void>((resolve, reject) => {
        tcp.once('error', reject)
        tcp.listen({ host: address, port: options.port }, () => {
          tcp.off('error', reject)
          resolve()
        })
      })
      const bound = tcp.address()
      const port = typeof bound === 'object' && bound !== null ? bound.port : options.port
      return { udp: await bindUdp(address, port), port }
    } catch (error) {
      if (tcp.listening) await new Promise<void>(resolve => tcp.close(() => resolve()))
      if (options.port === 0 && attempt < maxPortAttempts) {
        logger.debug({ error: messageOf(error) }, 'a port that was free for tcp is taken for udp; trying another')
        continue
      }
      throw listenError('DNS', `${address}:${options.port}`, error)
    }
  }
}

function bindUdp(address: string, port: number): Promise<Socket> {
  const family = isIP(address) === 6 ? 6 : 4
  const socket = createSocket({
    type: family === 6 ? 'udp6' : 'udp4',
    // By default Node resolves even IP addresses in a later turn of the event loop. Only addresses come here: return them at once.
    lookup: (host, _options, found) => found(null, host, family),
  })
  return new Promise((resolve, reject) => {
    socket.once('error', error => {
      socket.close()
      reject(error)
    })
    socket.bind({ address, port, exclusive: true }, () => {
      socket.removeAllListeners('error')
      resolve(socket)
    })
  })
}
