/**
 * The instances of one subset of a linked service, as an upstream whose endpoints are IP addresses: each host name is replaced by its
 * addresses from DNS. Requests to a host name get it as their Host header, so an HTTP service with several host names uses only the first
 * healthy one, as in Consul.
 */
import { isIP } from 'node:net'
import { HostAddresses } from '../../lib/dial/host-addresses.ts'
import { ipv4LoopbackOf, isIpv6Loopback } from '../../lib/dial/loopback.ts'
import { defaultBalance } from '../../mesh/routing/balance-settings.ts'
import { pickable } from '../../mesh/balance/picker.ts'
import { pickerOf } from '../../mesh/balance/policy.ts'
import type { RequestAttempts } from '../../mesh/balance/request-attempts.ts'
import type { Affinity, Hashable } from '../../mesh/balance/request-hash.ts'
import type { UpstreamPlan } from '../../mesh/plan/plan.ts'
import { isHttpLike } from '../../mesh/config/protocol.ts'
import { addressOf, type Endpoint } from '../../mesh/snapshot/snapshot.ts'
import { failureText, type FailureLog, type TimeSettings } from '../telemetry/failure-log.ts'
import { validHost } from '../http1/head.ts'
import type { Outcome, Refused } from '../http1/request-handler.ts'
import type { ByteStream } from '../io/byte-stream.ts'
import type { ProxyIdentity } from '../identity/tls.ts'
import type { OutsideService } from '../inbound/outside-service.ts'
import { isUnreached } from '../telemetry/call-facts.ts'
import type { Cause, RequestRecord } from '../telemetry/request-record.ts'
import type { OutsideDialer } from '../upstream/upstream-dialer.ts'
import { overflow, tooMany } from '../upstream/upstream-limits.ts'
import { Upstream, type UpstreamParts } from '../upstream/upstream.ts'
import type { ResolvedEndpoint } from './service-dialer.ts'

export interface SubsetOptions extends UpstreamParts {
  dnsServers: readonly string[]
  failures: FailureLog
  /** Called when `isResolved` may have changed. */
  onResolved: () => void
  /** Replaces `outside` for partners. Absent in the subset that serves only partners. */
  partnerDialer: OutsideDialer | undefined
}

const settings: TimeSettings = {
  request: 'RequestTimeout of its service-resolver or else LocalRequestTimeoutMs of its service-defaults',
  attempt: 'RequestTimeout of its service-resolver',
  idle: 'local_idle_timeout_ms of the gateway',
}
const noRequest: Hashable = { target: '', get: () => undefined }

export class ServiceSubset implements OutsideService {
  readonly upstream: Upstream
  host: string | undefined
  /** True once each host name has been looked up. Until then, the upstream keeps its previous endpoints. */
  #isResolved = false
  readonly #options: SubsetOptions
  readonly #hosts = new Map<string, HostAddresses>()
  /** The plan as received, with its host names unresolved. */
  #plan: UpstreamPlan
  /** Required by `Upstream`, although the dialer for outside services does not use it. */
  readonly #identity: ProxyIdentity
  #dialerKey: string | undefined
  /** The same instances with separate connections for partners. It exists once an instance has been on loopback. */
  #ofPartners: ServiceSubset | undefined

  constructor(plan: UpstreamPlan, identity: ProxyIdentity, options: SubsetOptions) {
    this.#options = options
    this.#plan = plan
    this.#identity = identity
    this.#dialerKey = options.outside?.key
    this.upstream = new Upstream(withEndpoints(plan, [], undefined), identity, options)
    this.#follow()
  }

  /** Applies a new plan, which must have the same protocol. */
  update(plan: UpstreamPlan): void {
    this.#ofPartners?.update(plan === this.#plan ? this.#ofPartners.#plan : planOfPartners(plan))
    const key = this.#options.outside?.key
    // Replaces the connections that were opened with other TLS settings.
    if (key !== this.#dialerKey) this.upstream.update(this.upstream.plan, this.#identity)
    this.#dialerKey = key
    if (plan === this.#plan) return
    this.#plan = plan
    this.#follow()
  }

  forCaller(isPartner: boolean): ServiceSubset {
    return (isPartner && this.#ofPartners) || this
  }

  enter(attempts: RequestAttempts, head: Hashable, record: RequestRecord): Refused | undefined {
    const { limits, plan } = this.upstream
    attempts.timeoutMs = plan.resource.requestTimeoutMs ?? attempts.timeoutMs
    attempts.endpoint = undefined
    if (!attempts.enter(limits)) {
      limits.over('requests')
      return tooMany
    }
    plan.hash?.of(head, sourceOf(record), attempts)
    return undefined
  }

  leave(attempts: RequestAttempts, record: RequestRecord, outcome: Outcome): void {
    const { plan } = this.upstream
    record.upstream = plan
    record.endpoint = attempts.endpoint
    if (outcome.source === 'upstream' && isUnreached(outcome.reason)) record.cause = this.#cause
    record.end(outcome)
    if (outcome.source !== 'upstream') return
    this.#options.failures.report('warn', plan.name, failureText(plan.resource.service, outcome, attempts, settings), record)
  }

  async dial(record: RequestRecord): Promise<ByteStream | undefined> {
    const { plan } = this.upstream
    const affinity: Affinity = { hash: undefined, setCookie: '' }
    plan.hash?.of(noRequest, sourceOf(record), affinity)
    const dialed = await this.upstream.connectTcp(affinity.hash)
    record.upstream = plan
    if (dialed.ok) record.endpoint = dialed.endpoint
    else record.cause = dialed.failure === overflow ? { reason: 'overflow', detail: '' } : this.#cause
    return dialed.ok ? dialed.stream : undefined
  }

  reportFailure(address: string): void {
    for (const host of this.#hosts.values()) host.reportFailure(address)
    this.#ofPartners?.reportFailure(address)
  }

  close(hasSuccessor = false): void {
    for (const host of this.#hosts.values()) host.close()
    this.upstream.close({ hasSuccessor })
    this.#ofPartners?.close(hasSuccessor)
  }

  get #cause(): Cause {
    const isUnknown = this.upstream.plan.picker.size === 0 && this.#hosts.size > 0
    return isUnknown
      ? { reason: 'no-endpoint', detail: `no address of ${[...this.#hosts.keys()].join(', ')}` }
      : this.upstream.unreachedCause
  }

  /** The healthy instances that are dialled. */
  get #instances(): readonly Endpoint[] {
    const healthy = pickable(this.#plan.endpoints)
    const first = isHttpLike(this.#plan.resource.protocol) ? healthy.map(nameOf).find(Boolean) : undefined
    return first === undefined ? healthy : healthy.filter(each => nameOf(each) === first)
  }

  #follow(): void {
    const names = new Set(this.#instances.flatMap(each => nameOf(each) ?? []))
    for (const [name, host] of this.#hosts) if (!names.has(name) && this.#hosts.delete(name)) host.close()
    const { dnsServers: servers, failures } = this.#options
    const options = {
      servers,
      onChange: () => this.#resolve(),
      onFailure: (text: string) => failures.report('warn', this.#plan.name, text),
    }
    for (const name of names) if (!this.#hosts.has(name)) this.#hosts.set(name, new HostAddresses(name, options))
    this.#resolve()
  }

  get isResolved(): boolean {
    return this.#isResolved && this.#ofPartners?.isResolved !== false
  }

  get awaitsDns(): boolean {
    return [...this.#hosts.values()].some(each => each.isUnanswered)
  }

  #resolve(): void {
    this.#isResolved = [...this.#hosts.values()].every(({ addresses }) => addresses !== undefined)
    if (!this.#isResolved) return
    const { partnerDialer } = this.#options
    const healthy = this.#instances.flatMap(instance => {
      const hostName = nameOf(instance)
      // A name such as localhost must not lead a partner to ::1, where no source address helps.
      const addresses = this.#hosts.get(hostName ?? '')?.addresses?.filter(each => partnerDialer || !isIpv6Loopback(each))
      return (
        addresses?.map((address): ResolvedEndpoint => ({ ...instance, id: `${instance.id}/${address}`, address, hostName })) ?? [instance]
      )
    })
    const all = [...this.#plan.endpoints.filter(each => !each.healthy), ...healthy]
    const [name = ''] = this.#hosts.keys()
    this.host = name !== '' && validHost(name) && !this.#plan.resource.keepsHost ? name : undefined
    const distinct = [...new Map(all.map(each => [addressOf(each), each])).values()]
    if (partnerDialer && distinct.some(({ address }) => ipv4LoopbackOf(address) || isIpv6Loopback(address))) {
      const options = { ...this.#options, outside: partnerDialer, partnerDialer: undefined }
      this.#ofPartners ??= new ServiceSubset(planOfPartners(this.#plan), this.#identity, options)
    }
    this.upstream.update(withEndpoints(this.#plan, distinct, this.upstream.plan), this.#identity)
    this.#options.onResolved()
  }
}

/** Gauges are registered by the name of an upstream, so two upstreams cannot have the same name. */
function planOfPartners(plan: UpstreamPlan): UpstreamPlan {
  return { ...plan, name: `${plan.name}~partners` }
}

function withEndpoints(plan: UpstreamPlan, endpoints: Endpoint[], before: UpstreamPlan | undefined): UpstreamPlan {
  return { ...plan, endpoints, picker: pickerOf(endpoints, plan.resource.balance ?? defaultBalance, before?.picker) }
}

function nameOf({ address }: Endpoint): string | undefined {
  return isIP(address) === 0 ? address.toLowerCase() : undefined
}

/** The address of the caller's proxy, without its port. */
function sourceOf({ connection }: RequestRecord): string {
  return connection.addresses.remote.replace(/:\d+$/, '')
}
