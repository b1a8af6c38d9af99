/**
 * Gives each partner of a proxy its part of the buffers of the process. If several sidecars share the process, it also limits the
 * connections of each sidecar and of the process, and divides those likewise.
 */
import { FairShare } from '../../mesh/balance/fair-share.ts'
import type { Plan } from '../../mesh/plan/plan.ts'
import { BufferBudget, bufferLimits } from '../io/buffer-budget.ts'
import type { ByteStream } from '../io/byte-stream.ts'
import { CpuBudget } from '../io/cpu-budget.ts'
import type { Admit } from '../sockets/listening-sockets.ts'
import type { ProxyMetrics } from '../telemetry/metrics.ts'
import { connectionsOfSharedProcess, connectionsWithinDescriptors } from './descriptors.ts'

/** Each peer and each imported port raises a sidecar's connection limit by this much, for idle sessions and pools. */
const idleConnections = 4
const maxIdleConnections = connectionsWithinDescriptors() / 2

export interface SharedLimits {
  maxConnections(): number
}

/** The proxies of this process, and the cached union of their partners. */
const proxies = new Set<PartnerLimits>()
let parties: string[] | undefined
const partiesOfProcess = () => (parties ??= [...new Set([...proxies].flatMap(each => each.parties))])

const buffers = new BufferBudget(partiesOfProcess)
/** Counts the descriptors of partners in a shared process. */
const processConnections = new FairShare(partiesOfProcess)

const noRelease = () => {}

export class PartnerLimits {
  readonly #metrics: ProxyMetrics
  readonly #shared: SharedLimits | undefined
  readonly #open = { inbound: 0, outbound: 0, expose: 0 }
  readonly #clientBudget = new CpuBudget()
  readonly #clients = new FairShare(() => (this.#calledPeers ??= this.#findCalledPeers()))
  #calledPeers: string[] | undefined
  #plan: Plan | undefined

  constructor(metrics: ProxyMetrics, shared?: SharedLimits) {
    this.#metrics = metrics
    this.#shared = shared
    if (shared) metrics.limits.serviceLimit = () => shared.maxConnections()
  }

  /** The connection limit of a sidecar in a shared process, and Infinity for any other proxy. */
  get maxConnections(): number {
    return this.#shared?.maxConnections() ?? Infinity
  }

  get parties(): string[] {
    const { roots, self } = this.#plan!
    return [...Array.from(roots.values(), each => each.peer), ...self.inboundPeers, this.#partyOf('')].filter(Boolean)
  }

  update(plan: Plan): void {
    this.#plan = plan
    proxies.add(this)
    this.#calledPeers = parties = undefined
  }

  close(): void {
    proxies.delete(this)
    parties = undefined
  }

  /** Returns how many sockets the listeners of one direction may have open. */
  socketLimit(direction: 'inbound' | 'outbound' | 'expose'): number {
    const { self, upstreams } = this.#plan ?? {}
    const partners = direction === 'inbound' ? self?.inboundPeers.length : direction === 'outbound' && self?.isManaged ? upstreams?.size : 0
    return this.maxConnections + Math.min((partners ?? 0) * idleConnections, maxIdleConnections)
  }

  /** Limits the sockets that a sidecar of a shared process accepts, before it knows their partner. */
  readonly admitSocket: Admit = (name, socket) => {
    const direction = name === 'public' ? 'inbound' : /^(?:expose|metrics)/.test(name) ? 'expose' : 'outbound'
    if (this.#open[direction] >= this.socketLimit(direction)) {
      this.#metrics.refused(direction, 'limit').count += 1
      return this.#metrics.limits.reached(direction === 'outbound' ? 'service-outbound' : 'service-inbound', '', this.maxConnections)
    }
    this.#open[direction] += 1
    socket.once('close', () => (this.#open[direction] -= 1))
    if (direction === 'outbound') this.#clientBudget.add(socket)
    return true
  }

  /** Admits a connection of the app to a service of `peer`. Returns the function to call at its end, or undefined if it is refused. */
  admitClient(peer: string): (() => void) | undefined {
    if (!this.hasBuffers(peer) || !this.hasDescriptors(peer)) return undefined
    if (this.#shared === undefined) return noRelease
    if (!this.#clients.hasRoom(peer, this.socketLimit('outbound')))
      return void this.#metrics.limits.reached('service-outbound', peer, this.maxConnections)
    const count = (change: number) => {
      this.#clients.add(peer, change)
      if (peer !== '') processConnections.add(peer, change)
    }
    count(1)
    return () => count(-1)
  }

  /** Whether the buffer budget allows a new call with `peer`. A refusal is reported. */
  hasBuffers(peer: string): boolean {
    if (buffers.share.total * 2 < bufferLimits.budgetBytes) return true
    return buffers.accounts.get(this.#partyOf(peer))?.refusesCalls !== true || this.#reportBuffers(peer)
  }

  /** Whether the process allows `peer` another descriptor. A refusal is reported. */
  hasDescriptors(peer: string): boolean {
    if (this.#shared === undefined) return true
    const capacity = connectionsOfSharedProcess(this.maxConnections)
    return processConnections.hasRoom(peer, capacity) || this.#metrics.limits.reached('process-connections', peer, capacity)
  }

  /** Counts a descriptor for `peer` until `holder` closes. */
  holdDescriptor(peer: string, holder: Parameters<FairShare['hold']>[1]): void {
    if (this.#shared !== undefined && peer !== '') processConnections.hold(peer, holder)
  }

  /** Charges a connection with `peer`, and what it buffers, until it closes. Call it before a session is created on the socket. */
  charge(peer: string, socket: ByteStream): void {
    if (socket.destroyed) return
    this.chargeBuffers(peer, socket)
    this.holdDescriptor(peer, socket)
  }

  /** Like `charge`, for a connection whose descriptor `admitClient` has counted. */
  chargeBuffers(peer: string, socket: ByteStream): void {
    const party = this.#partyOf(peer)
    if (party !== '') buffers.add(party, socket, () => this.#reportBuffers(peer))
  }

  /** Local calls are outside the buffer budget, except in a shared process, where those of each service are a party of their own. */
  #partyOf(peer: string): string {
    return peer === '' && this.#shared !== undefined ? `/${this.#metrics.service}` : peer
  }

  #reportBuffers(peer: string): false {
    return this.#metrics.limits.reached('buffers', peer, bufferLimits.budgetBytes)
  }

  #findCalledPeers(): string[] {
    return [...new Set(Array.from(this.#plan?.upstreams.values() ?? [], each => each.resource.peer))].filter(Boolean)
  }
}
