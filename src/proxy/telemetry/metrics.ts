/**
 * All metrics of the proxies. Label values come from the plan and from the constants here, so their number is bounded; caller names have
 * their own limit. A request increments plain counters that were looked up beforehand, and prom-client reads them at each scrape.
 */
import type { Cause } from './request-record.ts'
import type { KeyFailure } from '../../wire/jwt/key-refresher.ts'
import { createRegistry, Gauge, readMetrics, registerCollected, registerCounter, Registry, type MetricsJson } from '../../lib/metrics.ts'
import type { EjectionCause } from '../../mesh/balance/outlier.ts'
import type { NamesFault } from '../../wire/dns/host-names.ts'
import { isServerError } from '../../mesh/balance/call-result.ts'
import type { AvoidanceCause } from '../../mesh/failures/avoidance.ts'
import type { WhyCode } from '../../mesh/failures/failure-reasons.ts'
import { isSameName } from '../../mesh/names/service-name.ts'
import { names, type Self, type UpstreamName, type UpstreamResource } from '../../mesh/snapshot/snapshot.ts'
import { CallerUsage } from './caller-usage.ts'
import { GuestReport } from './guest-report.ts'
import type { WaitingRequests } from './waiting-requests.ts'
import { HostRefusals } from './host-refusals.ts'
import { LimitReport } from './limit-report.ts'
import { bucketOf, durationBoundsMs, registerDurations, type Durations } from './durations.ts'
import type { Outcome } from '../http1/request-handler.ts'

/** The maximum number of denial series (caller and reason) for each peer and partition. Further callers are counted as `*`. */
export const maxDenialSeries = 256

/** A counter's value, which only increases. */
export interface Tally {
  count: number
}

export type StatusClass = '1xx' | '2xx' | '3xx' | '4xx' | '5xx' | 'none'
export type DecisionLabel = 'allow' | 'audit' | 'deny-intention' | 'deny-default' | 'deny-peer-default' | 'deny-identity' | 'malformed'
export type Direction = 'inbound' | 'outbound' | 'gateway' | 'expose'
/** The transport between an app and its in-process sidecar. */
export type Via = 'memory' | 'socket'
export type CircuitLimit = 'connections' | 'pending' | 'requests'
export type RetryOutcome = 'ok' | 'failed' | 'over-budget'
export type RefusalReason =
  | 'tls'
  | 'no-certificate'
  | 'no-identity'
  | 'unknown-trust-domain'
  | 'untrusted'
  | 'limit'
  | 'not-ready'
  | 'not-tls'
  | 'proxy-protocol'
  | 'malformed'
  | 'too-long'
  | 'no-server-name'
  | 'unknown-server-name'
  | 'timeout'
  | 'no-endpoint'
  | 'no-session'

/** Counters for the requests of one upstream, or of the app (`''`). Indexed by status class. */
export interface RequestTallies {
  byClass: readonly [Tally, Tally, Tally, Tally, Tally, Tally]
  seconds: Tally
  buckets: Durations['buckets']
}

/** Counters for the calls to one upstream that one other service, or one subset, has served. */
export interface ServedTallies extends RequestTallies {
  upstream: string
  target: UpstreamName
  /** Set in the counters of a subset, which count no connections. */
  subset?: string | undefined
  connections: Tally
  failedConnections: Tally
  /** TCP connections that got a response. */
  answered: number
}

/** A target that the proxy has left, or an instance of a target that it has ejected. */
export interface Avoided {
  /** The name that the app dials. */
  upstream: string
  target: UpstreamName
  /** The target as `why` names it. */
  name: string
  /** The address of an instance, or its key at a peer. Absent if the whole target is left. */
  endpoint?: string
  cause: AvoidanceCause
  /** Absent if health checks or probes end it. */
  nextTrialMs?: number | undefined
}

/** The open TCP connections at a failover target that new connections no longer use. */
export type RemainingTunnels = Pick<Avoided, 'upstream' | 'target' | 'name'> & { count: number }

interface LastFailure {
  detail: string
  mark: Cause['mark']
  target: UpstreamResource | undefined
}

interface Family {
  tallies: Map<string, { labels: Record<string, string>; tally: Tally }>
}

export class ProxyMetrics {
  readonly registry: Registry
  readonly callers: CallerUsage
  /** The service of the proxy, from its plan. */
  service = ''
  #labels: { component: string; proxy?: string }
  /** The number of requests by upstream that took longer than `slowMs` because they were streams, downloads or uploads. */
  readonly transfers = new Map<string, number>()
  /** See `CallCounts.abandoned`; by upstream. */
  readonly abandoned = new Map<string, number>()
  /** By upstream; the empty name is the app. */
  readonly waiting = new Map<string, WaitingRequests>()
  readonly keyFailures = new Set<KeyFailure>()
  readonly hostRefusals = new HostRefusals()
  readonly guests = new GuestReport()
  readonly limits = new LimitReport((limit, peer) => this.#tally('isthmus_proxy_limit_reached_total', { limit, peer }))
  readonly durations = new Map<string, Durations>()
  /** For traffic reports: the last failure of each series of isthmus_proxy_failures_total, keyed by that series' counter. */
  readonly #lastFailures = new Map<Tally, LastFailure>()
  /** For traffic reports: the number of requests that a peer or another partition denied, keyed by upstream and then by `names.of(target)`. */
  readonly remoteDenials = new Map<string, Map<string, number>>()
  /** By upstream and target. */
  readonly #served = new Map<string, ServedTallies>()
  /** By upstream, target and subset. */
  readonly #subsets = new Map<string, ServedTallies>()
  /** The number of denial series of each peer and partition, for the limit `maxDenialSeries`. */
  readonly #denialSeries = new Map<string, number>()
  readonly #families = new Map<string, Family>()
  /** Functions that return the current values of the gauges. Each component of the proxy installs its own. */
  readonly gauges = {
    leafExpirySeconds: (): number => 0,
    snapshotAgeSeconds: (): number => 0,
    agentConnected: (): number => 0,
    cacheStale: (): number => 0,
    /** Names of the upstreams whose port cannot be bound. */
    unbound: (): readonly string[] => [],
    unboundOutlet: (): string | undefined => undefined,
    /** The port that was taken for port 0 in `envoy_prometheus_bind_addr`. */
    freeOutletPort: (): number | undefined => undefined,
    isBinding: (): boolean => false,
    /** The problem of the partners' route to a sidecar's app (inbound/app-address.ts). */
    appRoute: undefined as { knownRoute(): string | undefined; testRoute(): Promise<string | undefined> } | undefined,
    /** The faults of the names of `up --dns`; undefined unless this sidecar has checked them. */
    namesFaults: (): NamesFault[] | undefined => undefined,
    open: new Map<Direction, () => number>(),
    /** The number of ejected endpoints of each upstream. A gateway has a single entry. */
    ejected: new Map<string, () => number>(),
    /** The index of the failover target in use, for each discovery chain and resolver. */
    failover: new Map<string, () => number>(),
    /** What each upstream and each router avoids. */
    avoided: new Map<object, () => Avoided[]>(),
    remainingTunnels: new Map<object, () => RemainingTunnels[]>(),
    /** The in-flight requests and open TCP connections of each upstream that leads to a peer. */
    openAtPeers: new Map<object, () => { service: string; peer: string; count: number }>(),
    /** The index of the locality tier in use, for each upstream. */
    locality: new Map<string, () => number>(),
    /** The number of usable reverse sessions with each peer. */
    reverseSessions: new Map<string, () => number>(),
    /** How long a gateway has listened at its WAN address, as long as no connection has arrived there. */
    unreachedMs: (): number | undefined => undefined,
    pool: { idle: (): number => 0, busy: (): number => 0, sessions: (): number => 0 },
  }

  /**
   * Pass the proxy id as `proxy` if several proxies share the process. Each series is then labelled with its proxy and service, and process
   * metrics are left out.
   */
  constructor(component: string, proxy?: string) {
    this.#labels = { component, ...(proxy && { proxy }) }
    this.registry = proxy ? new Registry() : createRegistry(component)
    this.registry.setDefaultLabels(this.#labels)
    const { registry, gauges } = this
    this.#counter('isthmus_proxy_requests_total', 'Requests answered.', ['door', 'upstream', 'class', 'decision'])
    this.#counter('isthmus_proxy_request_seconds_total', 'Total duration of requests in seconds.', ['door', 'upstream'])
    registerDurations(
      registry,
      {
        name: 'isthmus_proxy_request_duration_seconds',
        help: 'Time from the head of a request to the end of its response; of a WebSocket, to its 101. The label service is the service of the proxy.',
        labelNames: ['door', 'upstream', 'service'],
      },
      () =>
        [...this.durations.values()]
          .filter(({ buckets }) => buckets.some(Boolean))
          .map(({ door, upstream, ...counts }) => ({
            ...counts,
            labels: { door, upstream, service: this.service },
          })),
    )
    this.callers = new CallerUsage(registry)
    this.#counter(
      'isthmus_proxy_denials_total',
      `Requests and TCP connections that were denied, with the code of isthmus why as reason. Beyond ${maxDenialSeries} series of a peer the caller is *.`,
      ['service', 'caller', 'peer', 'reason', 'caller_partition'],
    )
    this.#counter(
      'isthmus_proxy_failures_total',
      'Requests and TCP connections that failed at this proxy, by the reason in its access log.',
      ['door', 'upstream', 'reason'],
    )
    this.#counter(
      'isthmus_proxy_unanswered_connections_total',
      'TCP connections to an upstream that the other end closed first, without sending a byte.',
      ['upstream'],
    )
    this.#counter(
      'isthmus_proxy_peer_requests_total',
      'Requests by the peer and service that they went to, after routes, splits and failover.',
      ['upstream', 'peer', 'target', 'class'],
    )
    this.#counter(
      'isthmus_proxy_peer_connections_total',
      'TCP connections by the peer and service that they went to, after redirects and failover.',
      ['upstream', 'peer', 'target', 'outcome'],
    )
    this.#counter(
      'isthmus_proxy_subset_requests_total',
      'Requests by the subset and cluster that they went to. The peer is empty for this cluster.',
      ['upstream', 'peer', 'target', 'subset', 'class'],
    )
    registerDurations(
      registry,
      {
        name: 'isthmus_proxy_subset_request_duration_seconds',
        help: 'Duration of requests by the subset and cluster that they went to.',
        labelNames: ['upstream', 'peer', 'target', 'subset'],
      },
      () =>
        Array.from(this.#subsets.values(), ({ upstream, target, subset, buckets, seconds }) => ({
          labels: { upstream, peer: target.peer, target: target.service, subset },
          buckets,
          seconds,
        })),
    )
    this.#counter('isthmus_proxy_dropped_records_total', 'Lines of the access log and spans that were dropped.', ['kind'])
    this.#counter('isthmus_proxy_decisions_total', 'Intention decisions about requests and TCP connections.', ['decision'])
    this.#counter('isthmus_proxy_connections_total', 'Connections accepted.', ['door'])
    this.#counter(
      'isthmus_proxy_in_process_connections_total',
      'Connections between an app and the mesh in its process, in memory or by a socket.',
      ['door', 'via'],
    )
    this.#counter('isthmus_proxy_refused_total', 'Connections refused before any data was forwarded.', ['door', 'reason'])
    this.#counter('isthmus_proxy_limit_reached_total', 'Times that a limit has refused, slowed or dropped something.', ['limit', 'peer'])
    this.#counter('isthmus_proxy_dials_total', 'Connection attempts to endpoints.', ['upstream', 'outcome'])
    this.#counter('isthmus_proxy_ejections_total', 'Ejections of endpoints.', ['upstream', 'cause'])
    this.#counter('isthmus_proxy_overflow_total', 'Requests and connections rejected by a circuit breaker limit.', ['upstream', 'limit'])
    this.#counter('isthmus_proxy_retries_total', 'Retries of requests.', ['upstream', 'outcome'])
    this.#counter('isthmus_proxy_failovers_total', 'Failovers of a resolver to another target, and back.', [
      'upstream',
      'target',
      'direction',
    ])
    // With several workers, a gauge shows their sum, or the worst value where a sum makes no sense.
    const gauge = (name: string, help: string, aggregator: 'sum' | 'min' | 'max', read: () => number) =>
      new Gauge({
        name,
        help,
        aggregator,
        registers: [registry],
        collect() {
          this.set(read())
        },
      })
    gauge('isthmus_proxy_leaf_expiry_seconds', "Seconds until the proxy's certificate expires.", 'min', () => gauges.leafExpirySeconds())
    gauge('isthmus_proxy_snapshot_age_seconds', 'Seconds since the agent last confirmed the configuration of the proxy.', 'max', () =>
      gauges.snapshotAgeSeconds(),
    )
    gauge('isthmus_proxy_agent_connected', '1 while connected to the agent, else 0.', 'min', () => gauges.agentConnected())
    gauge('isthmus_proxy_cache_stale', '1 while the cached rules can be neither updated nor deleted, else 0.', 'max', () =>
      gauges.cacheStale(),
    )
    gauge('isthmus_proxy_unbound_upstreams', 'Upstreams whose local port cannot be bound.', 'max', () => gauges.unbound().length)
    gauge('isthmus_proxy_pool_idle_streams', 'Idle pooled connections to endpoints and the app.', 'sum', () => gauges.pool.idle())
    gauge('isthmus_proxy_pool_busy_streams', 'Pooled connections in use.', 'sum', () => gauges.pool.busy())
    gauge('isthmus_proxy_mux_sessions', 'Open multiplexed connections, inbound and outbound.', 'sum', () => gauges.pool.sessions())
    const by = (name: string, help: string, label: string, aggregator: 'sum' | 'max', values: ReadonlyMap<string, () => number>) => {
      registerCollected(registry, 'gauge', { name, help, labelNames: [label], aggregator }, () =>
        Array.from(values.keys(), key => ({ labels: { [label]: key }, value: values.get(key)!() })),
      )
    }
    by('isthmus_proxy_connections_open', 'Open connections.', 'door', 'sum', gauges.open)
    by(
      'isthmus_proxy_failover_target',
      'Index of the target that a resolver uses; 0 is the preferred one.',
      'resolver',
      'max',
      gauges.failover,
    )
    by(
      'isthmus_proxy_locality_tier',
      'Locality of the endpoints in use: 0 same zone, 1 same region, 2 elsewhere.',
      'upstream',
      'max',
      gauges.locality,
    )
    by(
      'isthmus_proxy_reverse_sessions',
      'Reverse sessions of a gateway with a peer that can carry calls.',
      'peer',
      'sum',
      gauges.reverseSessions,
    )
    by('isthmus_proxy_ejected_endpoints', 'Endpoints that are currently ejected.', 'upstream', 'max', gauges.ejected)
    registerCollected(
      registry,
      'gauge',
      {
        name: 'isthmus_proxy_next_trial_seconds',
        help: 'Seconds until a left target, or an ejected endpoint of a target, is tried again. The series exists only while calls avoid it.',
        labelNames: ['upstream', 'target', 'endpoint', 'cause'],
        aggregator: 'min',
      },
      () =>
        this.avoided().map(({ upstream, name, endpoint = '', cause, nextTrialMs = 0 }) => ({
          labels: { upstream, target: name, endpoint, cause },
          value: Math.ceil(nextTrialMs / 1000),
        })),
    )
  }

  /** Outside the default partition, every series has the label `partition`. */
  setSelf({ service, partition }: Self): void {
    this.service = service
    const { component, proxy } = this.#labels
    this.#labels = { component, ...(proxy && { proxy, service }), ...(partition && { partition }) }
    this.registry.setDefaultLabels(this.#labels)
  }

  read(): Promise<MetricsJson> {
    return readMetrics(this.registry, this.#labels)
  }

  /** `decision` is empty where nothing is authorized: for outbound requests, and for requests refused before authorization. */
  requests(direction: Direction, upstream: string, decision: DecisionLabel | '' = ''): RequestTallies {
    const of = (cls: StatusClass) => this.#tally('isthmus_proxy_requests_total', { door: direction, upstream, class: cls, decision })
    const seconds = this.#tally('isthmus_proxy_request_seconds_total', { door: direction, upstream })
    const key = `${direction}\0${upstream}`
    const buckets = this.durations.get(key)?.buckets ?? new Float64Array(durationBoundsMs.length + 1)
    this.durations.set(key, { door: direction, upstream, buckets, seconds })
    return {
      byClass: [of('none'), of('1xx'), of('2xx'), of('3xx'), of('4xx'), of('5xx')],
      seconds,
      buckets,
    }
  }

  hasRequests(direction: Direction, upstream: string): boolean {
    return this.durations.has(`${direction}\0${upstream}`)
  }

  /** Returns undefined for the local service that the app dials, whose calls are the rest. Only the counters of peers are metrics. */
  served(upstream: string, { service, peer, partition }: UpstreamName): ServedTallies | undefined {
    const target = { service, peer, ...(partition && { partition }) }
    if (peer === '' && isSameName(names.of(target), upstream)) return undefined
    const labels = { upstream, peer, target: service }
    const tally = (name: string, more: Record<string, string>) => (peer === '' ? { count: 0 } : this.#tally(name, { ...labels, ...more }))
    return this.#served.getOrInsertComputed(`${upstream}\0${names.of(target)}`, () => ({
      ...reportedTallies(cls => tally('isthmus_proxy_peer_requests_total', { class: cls })),
      upstream,
      target,
      connections: tally('isthmus_proxy_peer_connections_total', { outcome: 'ok' }),
      failedConnections: tally('isthmus_proxy_peer_connections_total', { outcome: 'failed' }),
      answered: 0,
    }))
  }

  allServed(): Iterable<ServedTallies> {
    return this.#served.values()
  }

  subsetCalls(upstream: string, { service, peer, subset = '' }: UpstreamResource): ServedTallies {
    return this.#subsets.getOrInsertComputed([upstream, peer, service, subset].join('\0'), () => ({
      ...reportedTallies(cls =>
        this.#tally('isthmus_proxy_subset_requests_total', { upstream, peer, target: service, subset, class: cls }),
      ),
      upstream,
      target: { service, peer },
      subset,
      connections: { count: 0 },
      failedConnections: { count: 0 },
      answered: 0,
    }))
  }

  allSubsetCalls(): Iterable<ServedTallies> {
    return this.#subsets.values()
  }

  /** Lists each left target and ejected instance once, although a gateway has a router for each peer that calls. */
  avoided(): Avoided[] {
    const all = [...this.gauges.avoided.values()].flatMap(read => read())
    return [...new Map(all.map(each => [[each.upstream, each.name, each.endpoint].join('\0'), each])).values()]
  }

  decision(decision: DecisionLabel): Tally {
    return this.#tally('isthmus_proxy_decisions_total', { decision })
  }

  denials({ service: caller, peer, partition }: UpstreamName, reason: WhyCode, service = this.service): Tally {
    const name = 'isthmus_proxy_denials_total'
    const { tallies } = this.#families.get(name)!
    const labels = { service, caller, peer, reason, ...(partition && { caller_partition: partition }) }
    const known = tallies.get(Object.values(labels).join('\0'))
    if (known) return known.tally
    const origin = `${peer}\0${partition ?? ''}`
    const series = this.#denialSeries.get(origin) ?? 0
    if (series >= maxDenialSeries) return this.#tally(name, { ...labels, caller: '*' })
    this.#denialSeries.set(origin, series + 1)
    return this.#tally(name, labels)
  }

  countFailure(direction: Direction, upstream: string, { reason, detail, mark }: Cause, target?: UpstreamResource): void {
    const tally = this.#tally('isthmus_proxy_failures_total', { door: direction, upstream, reason })
    tally.count += 1
    this.#lastFailures.set(tally, { detail, mark, target })
  }

  countRemoteDenial(upstream: string, target: UpstreamName): void {
    const counts = this.remoteDenials.get(upstream) ?? new Map<string, number>()
    const key = names.of(target)
    this.remoteDenials.set(upstream, counts.set(key, (counts.get(key) ?? 0) + 1))
  }

  /** Yields the labels, the count and the last failure of each series of isthmus_proxy_failures_total. */
  *failures(): Generator<[Record<string, string>, number, LastFailure]> {
    for (const { labels, tally } of this.#families.get('isthmus_proxy_failures_total')!.tallies.values())
      yield [labels, tally.count, this.#lastFailures.get(tally)!]
  }

  unanswered(upstream: string): Tally {
    return this.#tally('isthmus_proxy_unanswered_connections_total', { upstream })
  }

  dropped(kind: 'access-log' | 'span'): Tally {
    return this.#tally('isthmus_proxy_dropped_records_total', { kind })
  }

  connections(direction: Direction): Tally {
    return this.#tally('isthmus_proxy_connections_total', { door: direction })
  }

  inProcessConnections(direction: Direction, via: Via): Tally {
    return this.#tally('isthmus_proxy_in_process_connections_total', { door: direction, via })
  }

  refused(direction: Direction, reason: RefusalReason): Tally {
    return this.#tally('isthmus_proxy_refused_total', { door: direction, reason })
  }

  dials(upstream: string, outcome: 'ok' | 'failed' | 'refused-identity'): Tally {
    return this.#tally('isthmus_proxy_dials_total', { upstream, outcome })
  }

  ejections(upstream: string, cause: EjectionCause): Tally {
    return this.#tally('isthmus_proxy_ejections_total', { upstream, cause })
  }

  overflows(upstream: string, limit: CircuitLimit): Tally {
    return this.#tally('isthmus_proxy_overflow_total', { upstream, limit })
  }

  retries(upstream: string, outcome: RetryOutcome): Tally {
    return this.#tally('isthmus_proxy_retries_total', { upstream, outcome })
  }

  /** `over`: to a less preferred target; `back`: to a more preferred one. */
  failovers(upstream: string, target: string, direction: 'over' | 'back'): Tally {
    return this.#tally('isthmus_proxy_failovers_total', { upstream, target, direction })
  }

  /** Yields the labels and the count of each nonzero series of a counter. A series always has the same labels object. */
  *counted(name: string): Generator<[Record<string, string>, number]> {
    for (const { labels, tally } of this.#families.get(name)!.tallies.values()) if (tally.count > 0) yield [labels, tally.count]
  }

  /** Returns a sum that increases whenever anything is counted, so that callers can detect activity. */
  activity(): number {
    let sum = 0
    for (const { tallies } of this.#families.values()) for (const { tally } of tallies.values()) sum += tally.count
    for (const each of this.callers.read()) sum += each.receivedBytes + each.sentBytes + each.connections + each.failedConnections
    for (const count of this.abandoned.values()) sum += count
    for (const { answered } of this.#served.values()) sum += answered
    return sum
  }

  #counter(name: string, help: string, labelNames: string[]): void {
    this.#families.set(name, { tallies: new Map() })
    registerCounter(this.registry, { name, help, labelNames }, () => this.counted(name))
  }

  #tally(name: string, labels: Record<string, string>): Tally {
    const { tallies } = this.#families.get(name)!
    const key = Object.values(labels).join('\0')
    const known = tallies.get(key)
    if (known) return known.tally
    const tally: Tally = { count: 0 }
    tallies.set(key, { labels, tally })
    return tally
  }
}

/** Returns tallies whose durations are not in isthmus_proxy_request_duration_seconds. */
function reportedTallies(of: (cls: StatusClass) => Tally): RequestTallies {
  return {
    byClass: [of('none'), of('1xx'), of('2xx'), of('3xx'), of('4xx'), of('5xx')],
    seconds: { count: 0 },
    buckets: new Float64Array(durationBoundsMs.length + 1),
  }
}

/** Adds one finished request. A failed gRPC call has the HTTP status 200, and counts by its gRPC status. */
export function recordRequest(tallies: RequestTallies, outcome: Pick<Outcome, 'status' | 'grpcStatus' | 'durationMs' | 'upgradeMs'>): void {
  const status = outcome.grpcStatus <= 0 || outcome.status !== 200 ? outcome.status : isServerError(outcome.grpcStatus) ? 500 : 400
  const durationMs = status === 101 ? outcome.upgradeMs : outcome.durationMs
  tallies.byClass[status >= 100 && status < 600 ? (((status / 100) | 0) as 1 | 2 | 3 | 4 | 5) : 0].count += 1
  tallies.seconds.count += durationMs / 1000
  tallies.buckets[bucketOf(durationMs)]! += 1
}
