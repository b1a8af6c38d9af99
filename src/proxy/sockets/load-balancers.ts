/**
 * The load balancers in front of a gateway. A connection from one of them starts with a PROXY protocol header, whose source becomes the socket's remote
 * address. Headers from other addresses are never applied.
 */
import { BlockList, isIP, type Socket } from 'node:net'
import { setRemoteAddress } from '../../lib/node-internals/handles.ts'
import { MeshError } from '../../lib/errors.ts'
import type { Logger } from '../../lib/log.ts'
import { parseNetwork } from '../../lib/net/network.ts'
import { maxHeaderBytes, parseProxyHeader } from './proxy-header.ts'

const advice = 'enable the PROXY protocol on the load balancer, or remove its address from --proxy-protocol-from'
const problems = {
  absent: `refused a connection without a PROXY protocol header: ${advice}`,
  timeout: `refused a connection whose PROXY protocol header did not arrive in time: ${advice}`,
  malformed: 'refused a malformed PROXY protocol header: make the load balancer send version 1 or 2',
  'too-long': `refused a PROXY protocol header of over 107 (version 1) or ${maxHeaderBytes} bytes: make the load balancer send fewer TLVs`,
  unexpected:
    'refused an unexpected PROXY protocol header: if this is your load balancer, add its address to --proxy-protocol-from, and make it send only one header',
}
const logEveryMs = 60_000

export interface HeaderOptions {
  timeoutMs: number
  /**
   * Accepts connections without a header too. Set it for a port that the cluster itself also dials, possibly from the load balancers'
   * network.
   */
  isOptional: boolean
  /** Called to serve the connection. The socket is as if just accepted, and the bytes after the header are still unread. */
  proceed(): void
  refuse(): void
}

export class LoadBalancers {
  readonly isConfigured: boolean
  readonly #networks = new BlockList()
  readonly #logger: Logger
  readonly #loggedMs = new Map<string, number>()

  constructor(logger: Logger, networks: readonly string[] = []) {
    this.#logger = logger
    this.isConfigured = networks.length > 0
    for (const text of networks) {
      const network = parseNetwork(text)
      if (!network) throw new MeshError('invalid', `proxyProtocolFrom: ${JSON.stringify(text)} must be a network such as 10.0.0.0/24`)
      this.#networks.addSubnet(network.address, network.bits, network.family)
    }
  }

  /** Reads the PROXY protocol header if the connection comes from a load balancer. Any other connection proceeds at once. */
  readHeader(socket: Socket, options: HeaderOptions): void {
    if (!this.isConfigured) return options.proceed()
    const from = socket.remoteAddress
    // The connection was already reset, as HAProxy's health checks are right after their header.
    if (from === undefined) return void socket.destroy()
    if (!this.#networks.check(from, isIP(from) === 6 ? 'ipv6' : 'ipv4')) return options.proceed()
    let bytes = Buffer.alloc(0)
    const timer = setTimeout(() => refuse('timeout'), options.timeoutMs).unref()
    const stop = () => {
      clearTimeout(timer)
      socket.off('readable', onReadable).off('end', onEnd).off('close', stop)
    }
    const refuse = (problem: keyof typeof problems) => {
      stop()
      this.#log(problem, socket)
      options.refuse()
    }
    // A connection that sends nothing is a health check.
    const onEnd = () => (bytes.length === 0 ? socket.destroy() : refuse('malformed'))
    const onReadable = () => {
      for (let chunk; (chunk = socket.read() as Buffer | null);) bytes = Buffer.concat([bytes, chunk])
      const parsed = parseProxyHeader(bytes)
      const header = parsed === 'absent' && options.isOptional ? { length: 0, client: undefined } : parsed
      if (header === 'more') return
      if (typeof header === 'string') return refuse(header)
      stop()
      if (header.client) setRemoteAddress(socket, header.client)
      if (header.length < bytes.length) socket.unshift(bytes.subarray(header.length))
      // A stream leaves paused mode one tick after its last `readable` listener is removed.
      process.nextTick(() => socket.destroyed || options.proceed())
    }
    socket.on('readable', onReadable).on('end', onEnd).on('close', stop)
  }

  /**
   * Logs a warning if the first bytes of a TLS or HTTP connection are a PROXY protocol header, to explain why the connection is then
   * refused.
   */
  diagnose(socket: Socket, first: Buffer): void {
    if (typeof parseProxyHeader(first) === 'object' && socket.remoteAddress !== undefined) this.#log('unexpected', socket)
  }

  #log(problem: keyof typeof problems, socket: Socket): void {
    const nowMs = performance.now()
    if (nowMs - (this.#loggedMs.get(problem) ?? -Infinity) < logEveryMs) return
    this.#loggedMs.set(problem, nowMs)
    this.#logger.warn({ from: socket.remoteAddress, port: socket.localPort }, problems[problem])
  }
}
