/**
 * Connects a proxy to its agent: receives snapshots and compiles them into plans, and keeps the certificate up to date. Never runs during
 * a request. If the agent fails, sends something invalid or comes back as another cluster, the last good plan stays.
 */
import { ExpiringIntentions } from './expiring-intentions.ts'
import { abortAfter } from '../../lib/time/abort.ts'
import { MeshError, messageOf, type ErrorCode } from '../../lib/errors.ts'
import { logInternalError } from '../../lib/internal-error.ts'
import type { Logger } from '../../lib/log.ts'
import { stopReports } from '../../mesh/routing/drain.ts'
import { clientOnlyService } from '../../mesh/catalog/client-only.ts'
import type { PeerWay } from '../../mesh/peering/peer-way.ts'
import { changedResources, compile, type Plan } from '../../mesh/plan/plan.ts'
import { names, type Asks, type NameResource, type Resource, type Self } from '../../mesh/snapshot/snapshot.ts'
import { internalApi } from '../../wire/proxies/internal-api.ts'
import type { AgentAddress } from '../../lib/net/agent-address.ts'
import { partitionOf } from '../../mesh/names/partition-name.ts'
import { InternalClient } from '../../api-client/internal-client.ts'
import { MetricsPortReporter } from './metrics-port-reporter.ts'
import { QueryAnswers } from './query-answers.ts'
import { Subscriptions } from './subscriptions.ts'
import { DefaultCalls } from './default-calls.ts'
import { ProxyCache } from './cache.ts'
import { OwnCache } from './own-cache.ts'
import { KnownCluster } from './known-cluster.ts'
import { Leaf } from './leaf.ts'
import { warnOfMissingRules } from './missing-rules.ts'
import type { ProxyMetrics } from '../telemetry/metrics.ts'
import { hasOlderRules } from './older-rules.ts'
import { SnapshotClient, type Failure } from './snapshot-client.ts'
import { TrafficReporter } from './traffic-reporter.ts'
import type { ProxyIdentity } from '../identity/tls.ts'
import { ClusterGuard, localRootsIn, selfIn } from './cluster-guard.ts'
import { capabilityHeaders, ownCapabilities } from '../../wire/snapshots/proxy-capabilities.ts'
import { AccessRules } from './access-rules.ts'

const maxKeysInLog = 16
/** Timeout of `announceReady`. It is longer than an agent needs to run the health checks of a proxy. */
const servingTimeoutMs = 3000
const appCheckIntervalMs = 1000

export interface ControlOptions {
  proxyId: string
  kind: Self['kind']
  agent: AgentAddress
  cacheDir?: string | undefined
  /** If false, the proxy never starts with the plan in `cacheDir`, and waits for its agent. */
  cachedPlan?: boolean | undefined
  /** If true, a proxy that has no cached plan stores its cluster in the user's cache directory, and refuses another after a restart. */
  remembersCluster?: boolean | undefined
  /** True if the owner deletes the cache when the proxy is deregistered. */
  deletesCache?: boolean
  logger: Logger
  metrics: ProxyMetrics
  /** Applies the options of this process to the proxy's own settings (`Self`) before the snapshot is compiled. */
  adapt?: (self: Self) => Self
  /** Called for each `sync` line. */
  onAsks?: (asks: Asks | undefined) => void
  /** Called after each connection attempt to which the agent answers that this proxy is not registered. */
  onUnknown?: (() => void) | undefined
  /** At a terminating gateway: the certificates of its linked services. */
  linkedIdentities?: () => ProxyIdentity[]
  isEnding?: () => boolean
  /**
   * Called with each new plan or certificate. `identity` is undefined until the first certificate, and for a gateway that terminates no
   * TLS.
   */
  onChange: (plan: Plan, identity: ProxyIdentity | undefined) => void
}

const ownEndMs = 3000

export class Control {
  readonly subscriptions = new Subscriptions()
  readonly #options: ControlOptions
  readonly #agent: InternalClient
  readonly #client: SnapshotClient
  readonly #leaf: Leaf
  readonly #guard: ClusterGuard
  readonly #rules: AccessRules
  readonly #cache: ProxyCache | undefined
  /** The default cache for the certificate. Undefined if `cacheDir` is set, also to an empty string, which forbids storing anything. */
  readonly #ownCache: OwnCache | undefined
  #stopReports: NodeJS.Timeout | undefined
  #nextAppCheckMs = 0
  readonly #abort = new AbortController()
  readonly #defaultCalls: DefaultCalls
  readonly #expiring = new ExpiringIntentions()
  #plan: Plan | undefined
  /** The resources of the plan as they were received. */
  #received: ReadonlyMap<string, Resource> = new Map()
  #problems = ''
  /** When the plan was saved (wall clock), if it was loaded from disk and not confirmed yet. */
  #savedAtMs: number | undefined
  /** True while a plan from disk is not served, because the agent may yet report that its shares were revoked. */
  #isHeld = false
  /** Why the last snapshot was rejected. */
  #rejection: Failure | undefined

  constructor(options: ControlOptions) {
    const { proxyId, logger, metrics } = options
    this.#options = options
    const agent = (this.#agent = new InternalClient(options.agent))
    this.#defaultCalls = new DefaultCalls({ agent, proxyId, logger, signal: this.#abort.signal })
    const { cacheDir } = options
    this.#cache = cacheDir ? new ProxyCache(cacheDir, proxyId, logger) : undefined
    const ownCache = new OwnCache({ proxyId, agent: () => [agent.at, options.agent.partition ?? []].flat().join(' '), logger })
    this.#ownCache = cacheDir === undefined ? ownCache : undefined
    const lacksPlan = cacheDir === undefined || (cacheDir !== '' && options.cachedPlan === false)
    // A client-only sidecar has no callers to admit.
    const remembers = options.remembersCluster && lacksPlan && !clientOnlyService(proxyId)
    const known = remembers ? new KnownCluster(() => ownCache.directory, logger) : undefined
    this.#guard = new ClusterGuard(logger, this.#cache?.snapshotFile, known)
    const onSnapshot = (resources: ReadonlyMap<string, Resource>, revision: number) => this.#apply(resources, revision, true)
    const traffic = new TrafficReporter({ ...options, state: this, signal: this.#abort.signal })
    const answers = new QueryAnswers({ ...options, agent, signal: this.#abort.signal })
    const metricsPort = new MetricsPortReporter({ agent, proxyId, logger, signal: this.#abort.signal })
    this.#rules = new AccessRules({
      agent,
      logger,
      identities: () => [this.identity ?? [], options.linkedIdentities?.() ?? []].flat(),
      nowMs: () => this.#client.clusterClock.nowMs(),
      onRules: (resources, revision) => this.#applyRules(resources, revision),
    })
    const followRules = () => this.#plan && this.#rules.start(this.#received)
    this.#client = new SnapshotClient({
      agent,
      proxyId,
      logger,
      onSnapshot,
      names: () => this.subscriptions.next(this.names),
      isAnswered: name => this.names?.has(name) || names.isReserved(name),
      namesWaitMs: () => this.subscriptions.waitMs(),
      revision: () => this.#plan?.revision,
      headers: () => ({
        ...this.#guard.headers,
        ...(cacheDir && !options.deletesCache && capabilityHeaders(new Set([...ownCapabilities, 'cached-plan']))),
      }),
      isApplied: () => this.#rejection === undefined,
      cache: this.#cache,
      refuses: (resources, sync) =>
        this.#guard.refusal(resources, this.#savedAtMs !== undefined) ??
        (this.#plan && hasOlderRules(resources, sync, this.#received, this.#plan.revision)
          ? 'the agent reaches no server, and has older rules than this proxy'
          : undefined),
      onRefused: followRules,
      onSync: asks => {
        this.#rules.stop()
        this.#cache?.repair()
        this.#leaf.checkExpiry()
        options.onAsks?.(asks)
        traffic.onSync(asks?.['traffic'], this.#cache?.problem ?? asks?.['staleCache'])
        answers.onSync(asks?.['queries'])
        // A draining process must not replace the port of the process that was started after it.
        if (!options.isEnding?.()) metricsPort.onSync(metrics.gauges.freeOutletPort())
      },
      onServersReturned: () => this.#leaf.serversReturned(),
      onUnknown: () => {
        // A proxy that may no longer register is unknown instead of refused.
        followRules()
        options.onUnknown?.()
      },
      validUntil: () => this.#plan && this.#certificateUntil(),
    })
    const isDeregistered = () => this.#plan?.self.deregistered === true
    this.#leaf = new Leaf({ agent, proxyId, logger, isDeregistered, onLeaf: identity => this.#newLeaf(identity) })
    metrics.gauges.snapshotAgeSeconds = () => this.ageSeconds
    metrics.gauges.cacheStale = () => (this.#cache?.problem === undefined ? 0 : 1)
    metrics.gauges.agentConnected = () => (this.#client.connected ? 1 : 0)
    metrics.gauges.leafExpirySeconds = () => (this.#leaf.identity ? (this.#leaf.identity.validBeforeMs - Date.now()) / 1000 : 0)
  }

  get cache(): ProxyCache | undefined {
    return this.#cache
  }

  get plan(): Plan | undefined {
    return this.#plan
  }

  /** Returns a lower bound for the current time. A certificate whose expiry is earlier has expired, even if the host clock was set back. */
  earliestMs(): number {
    return this.#client.clusterClock.earliestMs()
  }

  get names(): ReadonlyMap<string, NameResource> | undefined {
    return this.#plan?.kind === 'sidecar' ? this.#plan.names : undefined
  }

  /** Resolves when the plan has the current `subscriptions`, or the agent has failed. */
  resubscribe(): Promise<void> {
    return this.#client.resubscribe()
  }

  get identity(): ProxyIdentity | undefined {
    return this.#leaf.identity
  }

  /** Why the certificate is not accepted: `expired at …`. Undefined if it is valid or there is none. */
  get leafProblem(): string | undefined {
    return this.#leaf.problem
  }

  get connected(): boolean {
    return this.#client.connected
  }

  /** Why there is no connection to the agent; empty while connected. */
  get problem(): string {
    return this.#client.problem
  }

  /**
   * The error that keeps the proxy from getting its first plan and that waiting does not resolve: for example, the proxy is not registered,
   * or is registered as another kind.
   */
  get permanentError(): Failure | undefined {
    return this.#plan ? undefined : (this.#rejection ?? this.#client.permanentError)
  }

  /** The error to report when the proxy is still not ready after a while. Undefined while the agent is sending the first snapshot. */
  get pendingError(): MeshError | undefined {
    const { at } = this.#agent
    if (this.permanentError) return this.permanentError.error
    if (!this.#plan) {
      if (this.#client.isReceiving) return undefined
      const step = this.#guard.isRefusing ? 'take the step that the log names' : 'start it, or correct the address'
      return new MeshError('unavailable', `no snapshot from the agent at ${at} (${this.problem}): ${step}`)
    }
    const { failure } = this.#leaf
    return failure === undefined ? undefined : new MeshError('unavailable', `no leaf certificate from the agent at ${at}: ${failure}`)
  }

  /** Skips the current backoff and asks the agent for what is missing. */
  retryNow(): void {
    this.#client.retryNow()
    this.#leaf.retryNow()
  }

  /** Seconds since the cluster last confirmed the plan. For a plan from disk, since it was saved. */
  get ageSeconds(): number {
    const { confirmedMs } = this.#client
    if (this.#savedAtMs !== undefined) return Math.max(0, (Date.now() - this.#savedAtMs) / 1000)
    return confirmedMs === undefined ? 0 : (performance.now() - confirmedMs) / 1000
  }

  start(): void {
    const leaf = this.#cache?.loadLeaf()
    if (leaf) this.#leaf.restore(leaf)
    const saved = this.#options.cachedPlan === false ? undefined : this.#cache?.loadResources()
    const { partition } = this.#options.agent
    // Proxies of two partitions may have the same id and cache directory.
    if (saved && (partition === undefined || partition === partitionOf(selfIn(saved.resources)?.partition))) {
      this.#savedAtMs = saved.savedAtMs
      const self = selfIn(saved.resources)
      this.#isHeld = Boolean(self?.isManaged ?? self?.guests)
      const clock = this.#cache?.loadClock()
      if (clock) this.#client.clusterClock.restore(clock)
      this.#options.logger.info(
        { ageSeconds: Math.round(this.ageSeconds), revision: saved.revision },
        'using the plan from disk until the agent responds',
      )
      this.#apply(saved.resources, saved.revision, false)
    }
    this.#client.start()
    if (!this.#isHeld) return
    void this.#client.attempt.then(() => {
      this.#isHeld = false
      this.#publish()
    })
  }

  /**
   * Tells the agent that the proxy is ready. Resolves when the proxy's callers have learned that, or after a timeout. After a timeout, the
   * agent finds out by its next health check.
   */
  async announceReady(): Promise<void> {
    const { proxyId, logger } = this.#options
    if (clientOnlyService(proxyId)) return
    try {
      const signal = abortAfter(this.#abort.signal, servingTimeoutMs)
      await this.#agent.put(internalApi.serving(proxyId), {}, signal)
    } catch (error) {
      logger.debug(
        { error: messageOf(error) },
        'failed to report to the agent that this proxy is ready; the next health check will find out',
      )
    }
  }

  /** Until the proxy closes, reports that it is stopping whenever it is the sole instance. Callers then prefer their other targets. */
  announceStop(): void {
    if (this.#stopReports !== undefined) return
    const { proxyId, logger } = this.#options
    const report = () => {
      if (!this.plan?.self.isSoleInstance) return
      this.#agent.put(internalApi.stopping(proxyId), {}, this.#abort.signal).catch((error: unknown) => {
        logger.debug({ error: messageOf(error) }, 'failed to report to the agent that this proxy is stopping')
      })
    }
    this.#stopReports = setInterval(report, stopReports.everyMs).unref()
    report()
  }

  /** Makes the agent check the app now, which it does whenever a proxy reports that it is ready. */
  requestAppCheck(): void {
    if (performance.now() < this.#nextAppCheckMs) return
    this.#nextAppCheckMs = performance.now() + appCheckIntervalMs
    void this.announceReady()
  }

  /**
   * Reports to the agent whether a peer is reached directly or over reverse sessions. A failed report is not repeated: the gateway's next
   * probe makes another one.
   */
  reportWay(peer: string, way: PeerWay): void {
    const { proxyId, logger } = this.#options
    this.#agent.put(internalApi.way(proxyId), { peer, way }, this.#abort.signal).catch((error: unknown) => {
      logger.debug({ peer, way, error: messageOf(error) }, 'failed to report the route of calls to a peer to the agent')
    })
  }

  /** Records a caller that no intention matches, and reports it if the agent has asked for that. */
  noteDefaultCall(callerUri: string): void {
    const self = this.#plan?.self
    if (self?.reportsDefaultCalls) this.#defaultCalls.note(callerUri, self.defaultAction)
    else this.#defaultCalls.forget()
  }

  deleteCache(): void {
    this.#cache?.delete()
    this.#ownCache?.delete()
  }

  close(): void {
    clearInterval(this.#stopReports)
    this.#abort.abort()
    this.#cache?.merge()
    this.#expiring.close()
    this.#client.close()
    this.#rules.stop()
    this.#leaf.close()
  }

  /** Applies the access rules that arrive while the token is refused, unless they are older than the plan's. */
  #applyRules(resources: ReadonlyMap<string, Resource>, revision: number): boolean {
    const isSameStore = localRootsIn(resources)?.generation === localRootsIn(this.#received)?.generation
    if (this.#guard.refusal(resources, false) !== undefined || (isSameStore && revision < this.#plan!.revision)) return false
    this.#apply(resources, revision, false)
    this.#cache?.saveResources(this.#received, revision)
    return true
  }

  #apply(received: ReadonlyMap<string, Resource>, revision: number, fromAgent: boolean): void {
    const changed = this.#plan && changedResources(this.#received, received)
    if (changed?.length === 0) {
      // The agent has reconnected and sent the same resources. Only the time of confirmation changes.
      this.#rejection = undefined
      if (fromAgent) this.#saveConfirmed(received, revision)
      return
    }
    this.#options.logger.debug({ revision, changed: changed?.slice(0, maxKeysInLog) }, 'received a snapshot')
    this.#compile(received, revision, fromAgent)
  }

  #compile(received: ReadonlyMap<string, Resource>, revision: number, fromAgent: boolean): void {
    const { kind, logger, adapt, onUnknown } = this.#options
    const resources = this.#withExpired(adapt ? adapted(received, adapt) : received)
    let plan: Plan | undefined
    try {
      plan = compile(resources, this.#plan, revision)
    } catch (error) {
      logInternalError(logger, error, 'compiling the snapshot; keeping the last plan', { revision })
      this.#rejectSnapshot('internal', `the agent's snapshot cannot be compiled: ${messageOf(error)}`)
      return
    }
    if (!plan || plan.self.kind !== kind) {
      const problem = 'the agent has this proxy registered as another kind; register it as the kind that was started'
      logger.error({ revision, wanted: kind }, problem)
      this.#rejectSnapshot('invalid', `${this.#options.proxyId} is no ${kind}: ${problem}`)
      return
    }
    this.#rejection = undefined
    // The default certificate cache has a directory for each agent, so read it only now: the first snapshot confirms which agent this proxy
    // uses.
    const kept = this.#plan ? undefined : this.#ownCache?.loadLeaf()
    if (kept) this.#leaf.restore(kept)
    if (plan.self.deregistered && !this.#plan?.self.deregistered) {
      const text =
        'this proxy was deregistered; it keeps its ports and its last plan, and asks callers to reconnect elsewhere: register it again, or stop it'
      const warn = () => logger.warn({ proxyId: plan.self.proxyId }, text)
      // Delay the warning for a proxy that registers itself, because it also deregisters itself, just before it drains.
      if (onUnknown === undefined) warn()
      else setTimeout(() => this.#plan?.self.deregistered && this.#options.isEnding?.() === false && warn(), ownEndMs).unref()
    }
    if (this.#plan && this.#plan.self.trustDomain !== plan.self.trustDomain) {
      logger.warn(
        { before: this.#plan.self.trustDomain, trustDomain: plan.self.trustDomain },
        'this proxy now belongs to another cluster; the intentions of the former one no longer apply',
      )
    }
    const { partition } = plan.self
    if (partition !== this.#plan?.self.partition) logger.info({ partition: partitionOf(partition) }, 'this proxy is in an admin partition')
    warnOfMissingRules(plan.self, this.#plan?.self, logger)
    this.#plan = plan
    if (fromAgent) this.#saveConfirmed(received, revision)
    this.#received = received
    const problems = plan.problems.join('; ')
    if (problems !== this.#problems && problems !== '') logger.warn({ problems: plan.problems }, 'ignored invalid parts of the snapshot')
    this.#problems = problems
    const local = localRootsIn(resources)
    this.#guard.follow(plan.self, local)
    // A gateway that only forwards TLS needs no certificate.
    if (plan.kind === 'sidecar' || plan.upstreams.size + plan.reverse.size > 0 || plan.self.guests)
      this.#leaf.setIdentity(plan.self.spiffeId, local?.pems ?? [], plan.self.dnsNames, local?.revoked)
    this.#publish()
  }

  /**
   * Turns expired intentions into denials. If any intention has an expiry, the cluster's time is cached, so that a restart with an earlier
   * clock does not revive an expired intention.
   */
  #withExpired(received: ReadonlyMap<string, Resource>): ReadonlyMap<string, Resource> {
    const { clusterClock } = this.#client
    const again = () => this.#plan && this.#compile(this.#received, this.#plan.revision, false)
    const resources = this.#expiring.apply(received, clusterClock, again)
    if (this.#expiring.hasAny) this.#cache?.saveClock(clusterClock.save())
    return resources
  }

  /**
   * Returns the certificate's expiry as a log field. Without the agent the certificate is not renewed, so the proxy's calls fail from that
   * time on.
   */
  #certificateUntil(): { certificateUntil?: string } {
    const { identity } = this.#leaf
    return identity ? { certificateUntil: new Date(identity.validBeforeMs).toISOString() } : {}
  }

  #rejectSnapshot(code: ErrorCode, problem: string): void {
    this.#rejection = { error: new MeshError(code, problem), beganMs: performance.now() }
    // The last plan stays in force, so keep watching for the expiry of its intentions.
    this.#withExpired(this.#received)
  }

  #saveConfirmed(received: ReadonlyMap<string, Resource>, revision: number): void {
    this.#savedAtMs = undefined
    // A terminating gateway may not authenticate its endpoints, so a lost update of them could lead to another service.
    if (this.#options.linkedIdentities) this.#cache?.saveResources(received, revision)
    else this.#cache?.saveChanges(received, revision)
  }

  #newLeaf(identity: ProxyIdentity): void {
    this.#cache?.saveLeaf(identity)
    if (this.#client.isOfClient) this.#ownCache?.saveLeaf(identity)
    this.#publish()
  }

  #publish(): void {
    if (this.#plan && !this.#isHeld) this.#options.onChange(this.#plan, this.#usableIdentity(this.#plan))
  }

  /**
   * Returns the certificate. Undefined if it is for another SPIFFE id, as happens when the proxy is registered anew for another service.
   */
  #usableIdentity(plan: Plan): ProxyIdentity | undefined {
    const identity = this.#leaf.identity
    return identity?.uri === plan.self.spiffeId ? identity : undefined
  }
}

function adapted(received: ReadonlyMap<string, Resource>, adapt: (self: Self) => Self): ReadonlyMap<string, Resource> {
  const resources = new Map(received)
  for (const [key, resource] of received) {
    if (resource.kind === 'self' && resource.value !== null) resources.set(key, { ...resource, value: adapt(resource.value) })
  }
  return resources
}
