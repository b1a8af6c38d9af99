/**
 * A gRPC client that opens its TCP connections through the dialer of `lib/dial`, and so can use the egress proxy. grpc-js has no option for
 * that, so this replaces the TCP connect step of the channel's subchannels through internal fields. If those fields do not exist, grpc-js
 * connects directly.
 */
import { setMaxListeners } from 'node:events'
import type { Socket } from 'node:net'
import { Client, experimental, type ChannelCredentials, type ClientOptions, type Deadline, connectivityState } from '@grpc/grpc-js'
import { abortAfter } from '../../lib/time/abort.ts'
import { dialer } from '../../lib/dial/dialer.ts'

const scheme = 'isthmus-dialer'
/** gRPC's minimum connect timeout. */
const connectTimeoutMs = 20_000

interface Address {
  host: string
  port: number
}

interface ChannelInternals {
  internalChannel?: {
    subchannelPool?: { getOrCreateSubchannel?: (...args: unknown[]) => { connector?: { tcpConnect(address: Address): Promise<Socket> } } }
  }
}

/** A resolver that leaves the host name unresolved, because only the egress proxy may know it. */
class PassthroughResolver implements experimental.Resolver {
  readonly #report: () => void
  #pending: NodeJS.Immediate | undefined

  constructor({ path }: experimental.GrpcUri, listener: experimental.ResolverListener) {
    const { host = path, port = 443 } = experimental.splitHostPort(path) ?? {}
    this.#report = () => listener(experimental.statusOrFromValue([{ addresses: [{ host, port }] }]), {}, null, '')
  }

  static getDefaultAuthority({ path }: experimental.GrpcUri): string {
    return path
  }

  updateResolution(): void {
    this.#pending ??= setImmediate(this.#report)
  }

  /** grpc-js also calls this when the channel goes idle, and resolves again afterwards. */
  destroy(): void {
    clearImmediate(this.#pending)
    this.#pending = undefined
  }
}

experimental.registerResolver(scheme, PassthroughResolver)

export class GrpcClient extends Client {
  readonly #closed = new AbortController()
  #proxyProblem: string | undefined
  /** True once a TCP connection was established. */
  hasConnected = false

  constructor(
    { address, leavesCluster = false }: { address: string; leavesCluster?: boolean },
    credentials: ChannelCredentials,
    options: ClientOptions,
  ) {
    super(`${scheme}:///${address}`, credentials, { ...options, 'grpc.use_local_subchannel_pool': 1, 'grpc.enable_http_proxy': 0 })
    // Each connection attempt listens on this signal until its timeout, and attempts may be frequent.
    setMaxListeners(0, this.#closed.signal)
    const pool = (this.getChannel() as ChannelInternals).internalChannel?.subchannelPool
    if (!pool?.getOrCreateSubchannel) return
    const getOrCreate = pool.getOrCreateSubchannel.bind(pool)
    pool.getOrCreateSubchannel = (...args) => {
      const subchannel = getOrCreate(...args)
      if (subchannel.connector) subchannel.connector.tcpConnect = at => this.#connect(at, leavesCluster)
      return subchannel
    }
  }

  /** True if the last connection attempt has failed at the egress proxy. */
  get hasProxyFailed(): boolean {
    return this.#proxyProblem !== undefined
  }

  /** Adds the problem of the egress proxy, if any, to the reason of a failed call. */
  explain(reason: string): string {
    return this.#proxyProblem === undefined || reason.includes(this.#proxyProblem) ? reason : `${reason}; ${this.#proxyProblem}`
  }

  /** The inherited method restarts a channel that is closed while it waits. That channel then reconnects for ever, and is never freed. */
  override waitForReady(deadline: Deadline, callback: (error?: Error) => void): void {
    const channel = this.getChannel()
    const check = (error?: Error): void => {
      if (error || this.#closed.signal.aborted) return callback(error ?? new Error('the channel is closed'))
      const state = channel.getConnectivityState(true)
      if (state === connectivityState.READY) callback()
      else channel.watchConnectivityState(state, deadline, check)
    }
    setImmediate(check)
  }

  override close(): void {
    this.#closed.abort()
    super.close()
  }

  async #connect({ host, port }: Address, leavesCluster: boolean): Promise<Socket> {
    const onProxyProblem = (text: string) => (this.#proxyProblem = text)
    const { socket } = await dialer.connect(
      { host, port, leavesCluster, onProxyProblem },
      abortAfter(this.#closed.signal, connectTimeoutMs),
    )
    this.#proxyProblem = undefined
    this.hasConnected = true
    return socket
  }
}
