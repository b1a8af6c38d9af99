/**
 * Admits the authorized calls of one service (requests, or TCP connections) according to their quotas, and to each peer's fair share of the
 * connections to the app.
 */
import { Socket } from 'node:net'
import { refusalFields } from '../../mesh/failures/refusal-header.ts'
import { ruleOf, type CallerRule, type Principal } from '../../mesh/authorization/authorize.ts'
import type { HttpFacts } from '../../mesh/match/http-facts.ts'
import { FairShare, reservedPart } from '../../mesh/balance/fair-share.ts'
import { burstOf, quotaText } from '../../mesh/config/quotas.ts'
import { compileServiceLimits, limitsOfCaller, type CallLimit } from '../../mesh/plan/call-limits.ts'
import { nameKey } from '../../mesh/names/service-name.ts'
import type { SidecarPlan } from '../../mesh/plan/plan.ts'
import type { Refused } from '../http1/request-handler.ts'
import type { MuxStream } from '../mux/stream.ts'
import type { LimitReport } from '../telemetry/limit-report.ts'
import { tooMany } from '../upstream/upstream-limits.ts'
import { connectionsWithinDescriptors } from './descriptors.ts'
import type { PartnerLimits } from './partner-limits.ts'
import { quotaKeyOf, type QuotaKey, type QuotaCounters } from './quota-counters.ts'

/**
 * The capacity that peers share if no limit is configured. The sockets on either side must fit into the local ports of a host, and the
 * streams into its memory.
 */
const sharedCapacity = { sockets: Math.min(16_384, connectionsWithinDescriptors()), streams: 65_536 }

/** Entries of `#admitted` without in-flight calls are removed only once the list has at least this many entries. */
const minSweepSize = 1024

interface Counted {
  scope: CallLimit['scope']
  quota: CallLimit['quota']
  rate: QuotaKey
  concurrency: QuotaKey
  /** The caller's reserved part of a rate limit that all callers share. It may be used even when others have exhausted the rate. */
  reserve: QuotaKey | undefined
  /** The last 429 response, cached for reuse during a flood. */
  refusal: { seconds: number; response: Refused } | undefined
}

/** The result of admitting a call. All calls of a caller to which the same limits apply share one object. */
export interface Admitted {
  ok: true
  peer: string
  caller: Principal
  /** The intention of the name that a partner has called, if the call was routed here from another service. */
  called: CallerRule | undefined
  /** The limits that the calls count against. A new plan replaces them, so that a new limit also counts the calls in flight. */
  limits: readonly Counted[]
  active: number
}

/** Admits the calls of one connection. `leave` must be called for each admitted call when it ends. */
export interface QuotaGate {
  enter(caller: Principal, request: HttpFacts | undefined, called?: CallerRule): Admitted | Refused
  leave(admitted: Admitted): void
}

export class CallQuotas {
  /** The count that MaxInboundConnections limits: connections of callers, and the streams of multiplexed sessions that carry a call. */
  readonly #connections = new FairShare(() => this.#plan.self.inboundPeers)
  /** All open sockets and streams of callers, including idle ones. */
  readonly #sockets = new FairShare(() => this.#plan.self.inboundPeers)
  readonly #streams = new FairShare(() => this.#plan.self.inboundPeers)
  readonly #calls = new FairShare(() => this.#plan.self.inboundPeers)
  readonly #quotaCounters: QuotaCounters
  readonly #partners: PartnerLimits
  readonly #report: LimitReport
  #plan!: SidecarPlan
  #serviceLimit!: ReturnType<typeof compileServiceLimits>
  /** The entries of `#admitted`, by caller, by the limit of the service and by the intention of the called name. */
  #known = new WeakMap<Principal, Map<CallLimit | undefined, Map<CallerRule | undefined, Admitted>>>()
  /** Contains at least the entries that have calls in flight. */
  #admitted: Admitted[] = []
  #sweepSize = minSweepSize

  constructor(quotaCounters: QuotaCounters, partners: PartnerLimits, report: LimitReport) {
    this.#partners = partners
    this.#report = report
    this.#quotaCounters = quotaCounters
  }

  update(plan: SidecarPlan): void {
    this.#plan = plan
    this.#serviceLimit = compileServiceLimits(plan.self)
    this.#sweep()
    for (const admitted of this.#admitted) {
      const limits = this.#limitsOf(admitted.caller, undefined, this.#currentRule(admitted))
      for (const { concurrency } of limits) this.#quotaCounters.addActive(concurrency, admitted.active)
      for (const { concurrency } of admitted.limits) this.#quotaCounters.addActive(concurrency, -admitted.active)
      admitted.limits = limits
    }
  }

  #currentRule({ called, caller: { peer, identity } }: Admitted): CallerRule | undefined {
    if (called === undefined || identity.kind !== 'service') return undefined
    return this.#plan.calledNames.get(nameKey(called.source!.destination))?.ruleOf(peer, identity.service)
  }

  #sweep(): void {
    this.#known = new WeakMap()
    this.#admitted = this.#admitted.filter(each => each.active > 0)
    this.#sweepSize = Math.max(minSweepSize, 2 * this.#admitted.length)
  }

  /** The limit of `#connections`, or Infinity. In a shared process, the limit of each sidecar caps MaxInboundConnections. */
  get #connectionLimit(): number {
    return Math.min(this.#plan.self.maxInboundConnections || Infinity, this.#partners.maxConnections)
  }

  get #callCapacity(): number {
    const limit = this.#connectionLimit
    return limit < Infinity ? Math.max(sharedCapacity.sockets, limit) : sharedCapacity.sockets
  }

  /** Whether the connection limit allows one more for `peer`. A refusal is reported. */
  mayConnect(peer: string): boolean {
    const limit = this.#connectionLimit
    if (this.#connections.total < limit && this.#connections.hasRoom(peer, limit)) return true
    return this.#report.reached(limit < this.#partners.maxConnections ? 'max-inbound-connections' : 'service-inbound', peer, limit)
  }

  /** Whether `admit` would accept another connection of `peer`. A refusal is reported. */
  hasRoom(peer: string): boolean {
    return this.mayConnect(peer) && this.#partners.hasDescriptors(peer) && this.#hasSocket(peer)
  }

  /**
   * Counts a connection or stream until it closes. Returns false if a limit is reached. If `isMultiplexed` is true, it does not count
   * against MaxInboundConnections; each of its calls does instead.
   */
  admit(peer: string, stream: Socket | MuxStream, isMultiplexed: boolean): boolean {
    const partners = this.#partners
    const isSocket = stream instanceof Socket
    const isSession = isSocket && isMultiplexed
    // If the limit was reached during a session's handshake, only its calls are refused. A closed session would look like an outage.
    if ((!isSession && !this.mayConnect(peer)) || !partners.hasDescriptors(peer)) return false
    if (!(isSocket ? this.#admitSocket(peer, stream) : this.#admitStream(peer, stream))) return false
    if (!isMultiplexed) this.#connections.hold(peer, stream)
    // This counts the connection to the app, of which a multiplexed session has none itself.
    if (!isSession) partners.holdDescriptor(peer, stream)
    return true
  }

  #hasSocket(peer: string): boolean {
    const { maxConnections } = this.#partners
    const isShared = maxConnections < Infinity
    const capacity = isShared ? this.#partners.socketLimit('inbound') : this.#callCapacity
    if (this.#sockets.hasRoom(peer, capacity)) return true
    return this.#report.reached(isShared ? 'service-inbound' : 'process-connections', peer, isShared ? maxConnections : capacity)
  }

  #admitSocket(peer: string, socket: Socket): boolean {
    if (!this.#hasSocket(peer)) return false
    this.#sockets.hold(peer, socket)
    this.#partners.charge(peer, socket)
    return true
  }

  #admitStream(peer: string, stream: MuxStream): boolean {
    if (!this.#streams.hasRoom(peer, sharedCapacity.streams))
      return this.#report.reached('process-connections', peer, sharedCapacity.streams)
    this.#streams.hold(peer, stream)
    return true
  }

  /**
   * Returns the gate for one connection. `capacity` returns how many concurrent calls the app can be sent. `isStream`: each call counts as
   * a connection.
   */
  gate(capacity: () => number, isStream: boolean): QuotaGate {
    return {
      enter: (caller, request, called) => this.#enter(this.#admittedFor(caller, this.#serviceLimit(request), called), capacity(), isStream),
      leave: admitted => this.#count(admitted, isStream, -1),
    }
  }

  #enter(admitted: Admitted, capacity: number, isStream: boolean): Admitted | Refused {
    const { peer, limits } = admitted
    const quotaCounters = this.#quotaCounters
    const nowMs = limits.length > 0 ? performance.now() : 0
    for (const limit of limits) {
      const waitMs = limit.reserve && quotaCounters.waitMs(limit.reserve, nowMs) === 0 ? 0 : quotaCounters.waitMs(limit.rate, nowMs)
      if (waitMs <= 0 && !quotaCounters.isFull(limit.concurrency, limit.quota.maxConcurrentRequests)) continue
      this.#report.reached(`${limit.scope}-quota`, peer)
      return overQuota(limit, waitMs)
    }
    if ((isStream && !this.mayConnect(peer)) || !this.#partners.hasBuffers(peer)) return tooMany
    const shared = Math.min(capacity, this.#callCapacity)
    if (!this.#calls.hasRoom(peer, shared)) {
      this.#report.reached('app-capacity', peer, shared)
      return tooMany
    }
    for (const { rate, reserve } of limits) {
      quotaCounters.spend(rate, 1, nowMs)
      if (reserve && quotaCounters.waitMs(reserve, nowMs) === 0) quotaCounters.spend(reserve, 1, nowMs)
    }
    this.#count(admitted, isStream, 1)
    return admitted
  }

  #count(admitted: Admitted, isStream: boolean, count: 1 | -1): void {
    const { peer, limits } = admitted
    admitted.active += count
    this.#calls.add(peer, count)
    if (isStream) this.#connections.add(peer, count)
    for (const { concurrency } of limits) this.#quotaCounters.addActive(concurrency, count)
  }

  #admittedFor(caller: Principal, ofService: CallLimit | undefined, called: CallerRule | undefined): Admitted {
    if (this.#admitted.length >= this.#sweepSize) this.#sweep()
    let known = this.#known.get(caller)
    if (known === undefined) this.#known.set(caller, (known = new Map()))
    let byCalled = known.get(ofService)
    if (byCalled === undefined) known.set(ofService, (byCalled = new Map()))
    let admitted = byCalled.get(called)
    if (admitted !== undefined) return admitted
    admitted = { ok: true, peer: caller.peer, caller, called, limits: this.#limitsOf(caller, ofService, called), active: 0 }
    byCalled.set(called, admitted)
    this.#admitted.push(admitted)
    return admitted
  }

  #limitsOf(caller: Principal, ofService: CallLimit | undefined, called: CallerRule | undefined): Counted[] {
    const { service, inboundPeers } = this.#plan.self
    return [...limitsOfCalled(called), ...limitsOfCaller(this.#plan, caller), ...(ofService ? [ofService] : [])].map(
      ({ scope, name, quota }) => {
        const quotaKey = (suffix: string, part: number) =>
          quotaKeyOf(`${service} ${name} ${suffix}`, (quota.requestsPerSecond ?? 0) * part, Math.ceil(burstOf(quota) * part))
        const reserve = scope === 'service' && inboundPeers.length > 0 ? quotaKey(`@${caller.peer}`, reservedPart(inboundPeers)) : undefined
        return { scope, quota, rate: quotaKey('', 1), concurrency: quotaKey('', 0), reserve, refusal: undefined }
      },
    )
  }
}

function limitsOfCalled(called: CallerRule | undefined): CallLimit[] {
  const source = called?.source
  return source && quotaText(source.limits)
    ? [{ scope: 'caller', name: `Limits of the intention ${ruleOf(source)}`, quota: source.limits! }]
    : []
}

function overQuota(limit: Counted, waitMs: number): Refused {
  const seconds = Math.ceil(waitMs / 1000) || 1
  if (limit.refusal?.seconds !== seconds) {
    const body = `over the limit of this ${limit.scope}: ${quotaText(limit.quota)}`
    limit.refusal = {
      seconds,
      response: {
        ok: false,
        status: 429,
        body,
        reason: 'rate-limited',
        headers: ['retry-after', String(seconds), ...refusalFields({ reason: 'rate-limited' })],
      },
    }
  }
  return limit.refusal.response
}
