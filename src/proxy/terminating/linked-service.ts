/**
 * One service of a terminating gateway: its certificate, the inbound side of a sidecar with its intentions, and its subsets. Nothing is shared
 * with the other services, so a connection is served under one identity only.
 */
import type { Socket } from 'node:net'
import type { Logger } from '../../lib/log.ts'
import type { LinkedPlan, SidecarPlan } from '../../mesh/plan/plan.ts'
import type { InternalClient } from '../../api-client/internal-client.ts'
import { bindSidecar, type SidecarBinding } from '../control/binding.ts'
import { ProxyCache } from '../control/cache.ts'
import { DefaultCalls } from '../control/default-calls.ts'
import { Leaf } from '../control/leaf.ts'
import { FailureLog } from '../telemetry/failure-log.ts'
import { defaultHttp2Limits } from '../http2/limits.ts'
import { ClientContexts, type ProxyIdentity } from '../identity/tls.ts'
import { Inbound } from '../inbound/inbound.ts'
import { ProviderKeys } from '../keys/provider-keys.ts'
import type { ProxyMetrics } from '../telemetry/metrics.ts'
import type { Recorder } from '../telemetry/recorder.ts'
import { PartnerDialer } from './partner-dialer.ts'
import { ServiceDialer } from './service-dialer.ts'
import { ServiceSubset } from './service-subset.ts'
import { ConnectionSet } from '../io/connection-set.ts'
import { retireLimits } from '../io/retire.ts'
import type { PartnerLimits } from '../quotas/partner-limits.ts'
import type { QuotaCounters } from '../quotas/quota-counters.ts'
import type { EarliestTime } from '../identity/tls-server.ts'

export interface LinkedServiceOptions extends EarliestTime {
  proxyId: string
  agent: InternalClient
  cacheDir: string | undefined
  dnsServers: readonly string[]
  metrics: ProxyMetrics
  recorder: Recorder
  quotaCounters: QuotaCounters
  partners: PartnerLimits
  logger: Logger
  /** Called when `missing` may have changed. */
  onProgress: () => void
}

export class LinkedService {
  readonly inbound: Inbound
  readonly subsets = new Map<string, ServiceSubset>()
  readonly #options: LinkedServiceOptions
  readonly #leaf: Leaf
  readonly #keys: ProviderKeys
  readonly #failures: FailureLog
  readonly #dialer: ServiceDialer
  readonly #contexts = new ClientContexts()
  readonly #abort = new AbortController()
  readonly #removed = new Set<ServiceSubset>()
  #byServerName = new Map<string, ServiceSubset | undefined>()
  #plans: { linked: LinkedPlan; gateway: SidecarPlan } | undefined
  #binding: SidecarBinding | undefined

  constructor(service: string, options: LinkedServiceOptions) {
    const { proxyId, agent, cacheDir, metrics, recorder } = options
    const logger = options.logger.child({ linkedService: service })
    this.#options = options
    this.#failures = new FailureLog(logger)
    this.#keys = new ProviderKeys({ failures: options.metrics.keyFailures, logger, onChange: () => this.#bind({ hasOtherKeys: true }) })
    this.#dialer = new ServiceDialer(
      text => this.#failures.report('warn', '', text),
      address => this.subsets.forEach(each => each.reportFailure(address)),
    )
    const defaultCalls = new DefaultCalls({ agent, proxyId, service, logger, signal: this.#abort.signal })
    this.inbound = new Inbound({
      binding: () => this.#binding,
      metrics,
      recorder,
      logger,
      // No drain waits for this set, because the gateway already tracks the same connections.
      connections: new ConnectionSet(),
      quotaCounters: options.quotaCounters,
      partners: options.partners,
      earliestMs: options.earliestMs,
      outsideOf: serverName => this.#byServerName.get(serverName),
      onDefaultDecision: caller => {
        const { self } = this.#binding!.plan
        if (self.reportsDefaultCalls) defaultCalls.note(caller, self.defaultAction)
        else defaultCalls.forget()
      },
    })
    const cache = cacheDir ? new ProxyCache(cacheDir, `${proxyId}\0${service}`, logger) : undefined
    const onLeaf = (identity: ProxyIdentity) => {
      cache?.saveLeaf(identity)
      this.#bind()
    }
    const isDeregistered = () => this.#plans?.gateway.self.deregistered === true
    this.#leaf = new Leaf({ agent, proxyId, service, logger, isDeregistered, onLeaf })
    const saved = cache?.loadLeaf()
    if (saved) this.#leaf.restore(saved)
  }

  /** Describes what the service still needs before it can serve a call; undefined if it is ready. */
  get missing(): string | undefined {
    if (this.#binding === undefined) return `no certificate from the agent yet${this.#leaf.failure ? ` (${this.#leaf.failure})` : ''}`
    return [...this.subsets.values()].every(each => each.isResolved) ? undefined : 'looking up its addresses'
  }

  get identity(): ProxyIdentity | undefined {
    return this.#binding?.identity
  }

  accept(raw: Socket): void {
    this.inbound.accept(raw)
  }

  update(linked: LinkedPlan, gateway: SidecarPlan): void {
    const { self, roots } = linked.plan
    const isChanged = linked !== this.#plans?.linked
    this.#plans = { linked, gateway }
    if (isChanged) this.#keys.update(linked.plan.allJwtProviders)
    if (isChanged) this.#leaf.setIdentity(self.spiffeId, roots.get(self.trustDomain)?.pems ?? [])
    this.#bind()
  }

  close(): void {
    this.#abort.abort()
    this.#leaf.close()
    this.#keys.close()
    this.inbound.close()
    for (const subset of [...this.subsets.values(), ...this.#removed]) subset.close()
  }

  /**
   * Describes DNS answers or JWT keys that could not be fetched. In a hot restart, the old process may still have them from before their
   * source failed.
   */
  get notFetched(): string | undefined {
    if ([...this.subsets.values()].some(each => each.awaitsDns)) return 'DNS does not answer'
    return this.#keys.missing.map(each => `cannot load ${each}`)[0]
  }

  #bind({ hasOtherKeys = false } = {}): void {
    const { identity } = this.#leaf
    // Until there is a certificate for the current SPIFFE id, the previous plan and certificate stay in use.
    if (this.#plans === undefined || identity?.uri !== this.#plans.linked.plan.self.spiffeId) return
    const { linked, gateway } = this.#plans
    const isChanged = this.#binding?.plan !== linked.plan || this.#binding.identity !== identity
    if (isChanged) this.#dialer.update(linked.resource)
    this.#updateSubsets(linked, gateway, identity)
    if (!isChanged && !hasOtherKeys) return
    this.#byServerName = new Map(linked.resource.serverNames.map(({ name, upstream }) => [name, this.subsets.get(upstream)]))
    this.#binding = bindSidecar(linked.plan, identity, this.#keys.loaded)
    this.inbound.update(this.#binding)
    this.#options.onProgress()
  }

  #updateSubsets({ resource }: LinkedPlan, { upstreams }: SidecarPlan, identity: ProxyIdentity): void {
    const plans = new Map(resource.serverNames.map(({ upstream }) => [upstream, upstreams.get(upstream)]))
    for (const [name, subset] of this.subsets) {
      const plan = plans.get(name)
      if (plan?.resource.protocol === subset.upstream.plan.resource.protocol) subset.update(plan)
      else this.#remove(name, subset)
    }
    const { dnsServers, metrics, logger, onProgress: onResolved } = this.#options
    const parts = { contexts: this.#contexts, metrics, logger, http2Limits: defaultHttp2Limits, outside: this.#dialer }
    const partnerDialer = new PartnerDialer(this.#dialer, () => this.#plans!.linked.resource)
    for (const [name, plan] of plans) {
      if (plan === undefined || this.subsets.has(name)) continue
      this.subsets.set(
        name,
        new ServiceSubset(plan, identity, { ...parts, dnsServers, failures: this.#failures, onResolved, partnerDialer }),
      )
    }
  }

  #remove(name: string, subset: ServiceSubset): void {
    this.subsets.delete(name)
    this.#removed.add(subset)
    const close = () => {
      this.#removed.delete(subset)
      if (!this.#abort.signal.aborted) subset.close(this.subsets.has(name))
    }
    setTimeout(close, retireLimits.requestsMs).unref()
  }
}
