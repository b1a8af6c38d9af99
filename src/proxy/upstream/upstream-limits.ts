/** Limits of one upstream: circuit breaker thresholds, the retry budget and the ejection of endpoints, with their metrics and log lines. */
import { hostPort } from '../../lib/net/address.ts'
import type { Logger } from '../../lib/log.ts'
import { isLimit, isServerFault, type CallResult } from '../../mesh/balance/call-result.ts'
import { Circuit } from '../../mesh/balance/circuit.ts'
import { ErrorSpread } from '../../mesh/balance/error-spread.ts'
import { Outlier, type EjectionCause } from '../../mesh/balance/outlier.ts'
import { PeerInstances } from '../../mesh/balance/peer-instances.ts'
import { Silence } from '../../mesh/balance/silence.ts'
import { avoidanceCauses } from '../../mesh/failures/avoidance.ts'
import type { AttemptConnection, EndedAttempt, UpstreamShare } from '../../mesh/balance/request-attempts.ts'
import { RetryBudget } from '../../mesh/balance/retry-budget.ts'
import type { UpstreamPlan } from '../../mesh/plan/plan.ts'
import { shown } from '../../mesh/names/service-name.ts'
import { addressOf, isBehindGateways, type Endpoint } from '../../mesh/snapshot/snapshot.ts'
import type { ConnectFailure, Refused } from '../http1/request-handler.ts'
import { limitFields } from '../../mesh/config/header-names.ts'
import { resetText } from '../http1/writer.ts'
import type { CircuitLimit, ProxyMetrics, RetryOutcome, Tally } from '../telemetry/metrics.ts'
import { EndpointLog } from './endpoint-log.ts'

/**
 * Minimum number of multiplexed connections to a gateway. Several are needed because the gateway pins each connection to one instance, and
 * because small requests should not wait behind a transfer.
 */
export const minGatewayConnections = 4

/** The failure when a circuit breaker threshold is exceeded. Envoy has the same name for it (response flag UO). */
export const overflow: ConnectFailure = { reset: 'overflow' }
/** The response to a request that exceeds the limit on concurrent requests. */
export const tooMany: Refused = { ok: false, status: 503, body: resetText(overflow.reset), reason: 'overflow', headers: [...limitFields] }

const circuitFields = { connections: 'maxConnections', pending: 'maxPendingRequests', requests: 'maxConcurrentRequests' } as const

export class UpstreamLimits implements UpstreamShare {
  readonly circuit: Circuit
  readonly budget: RetryBudget
  readonly outlier: Outlier
  /** Set while the proxy chooses among the instances behind a peer's gateways. `outlier` then ejects only gateways. */
  instances: PeerInstances | undefined
  readonly retries: Readonly<Record<RetryOutcome, Tally>>
  readonly #overflows: Readonly<Record<CircuitLimit, Tally>>
  readonly #ejections: Readonly<Record<EjectionCause, Tally>>
  readonly #log: EndpointLog
  readonly #report: ProxyMetrics['limits']
  /** By the ID of an endpoint, or the key of a peer's instance. */
  readonly #silences = new Map<string, Silence>()
  /** An instance is known by its ID, or by the connection to it if a gateway has chosen it. */
  readonly #spread = new ErrorSpread<string | AttemptConnection>()
  /** The hash of the last request that got an error. */
  #erringHash: number | undefined
  #plan: UpstreamPlan

  constructor(plan: UpstreamPlan, metrics: ProxyMetrics, logger: Logger | undefined) {
    this.#log = new EndpointLog(logger)
    this.#report = metrics.limits
    const { name } = plan
    this.#plan = plan
    this.circuit = new Circuit(plan.limits)
    this.budget = new RetryBudget(plan.retry)
    this.outlier = new Outlier()
    this.#overflows = {
      connections: metrics.overflows(name, 'connections'),
      pending: metrics.overflows(name, 'pending'),
      requests: metrics.overflows(name, 'requests'),
    }
    this.#ejections = {
      unreachable: metrics.ejections(name, 'unreachable'),
      'app-unreached': metrics.ejections(name, 'app-unreached'),
      responses: metrics.ejections(name, 'responses'),
    }
    this.retries = {
      ok: metrics.retries(name, 'ok'),
      failed: metrics.retries(name, 'failed'),
      'over-budget': metrics.retries(name, 'over-budget'),
    }
    this.update(plan)
  }

  get plan(): UpstreamPlan {
    return this.#plan
  }

  update(plan: UpstreamPlan): void {
    this.#plan = plan
    this.circuit.update(plan.limits)
    this.budget.update(plan.retry)
    this.outlier.update(plan.outlier, new Set(plan.endpoints.map(addressOf)))
    for (const endpoint of plan.endpoints) if (!endpoint.healthy) this.outlier.down(addressOf(endpoint))
    if (plan.keyed) (this.instances ??= new PeerInstances()).update(plan.keyed, plan.outlier)
    else this.instances = undefined
    if (this.#silences.size === 0) return
    const ids = new Set([...plan.endpoints, ...(this.instances?.endpoints ?? [])].map(({ id }) => id))
    for (const id of this.#silences.keys()) if (!ids.has(id)) this.#silences.delete(id)
  }

  /** The number of ejected endpoints, and of ejected instances behind them. */
  get ejected(): number {
    return this.outlier.ejected + (this.instances?.outlier.ejected ?? 0)
  }

  get usableInstances(): number {
    const { instances, picker, resource } = this.#plan
    if (this.instances) return this.instances.endpoints.length - this.instances.outlier.ejected
    return isBehindGateways(resource) ? (instances ?? 1) : picker.size - this.outlier.ejected
  }

  over(limit: CircuitLimit): ConnectFailure {
    this.#overflows[limit].count += 1
    const { resource, limits } = this.#plan
    this.#report.reached(`upstream-${limit}`, resource.peer, limits[circuitFields[limit]])
    return overflow
  }

  failed(endpoint: Endpoint, timedOut: boolean, detail: string): void {
    if (this.outlier.failed(addressOf(endpoint), timedOut)) this.#ejected(endpoint, 'unreachable', detail)
  }

  /** Records that a gateway has accepted a connection, which then did not reach the instance. */
  instanceFailed(instance: Endpoint, timedOut: boolean, detail: string): void {
    if (this.instances?.outlier.failed(addressOf(instance), timedOut)) this.#ejectedInstance(instance, 'unreachable', detail)
  }

  /** Records that a connection was opened. */
  reached(endpoint: Endpoint): void {
    const { outlier, instances } = this
    // The connections to instances may have failed only because the path through the gateway was broken.
    const cleared = outlier.doubts(endpoint) ? instances?.endpoints : endpoint.keyed && [endpoint.keyed.instance]
    for (const instance of cleared ?? []) instances?.outlier.reached(addressOf(instance))
    outlier.reached(addressOf(endpoint))
  }

  ended({ endpoint, connection, hash, respondedMs }: EndedAttempt, result: CallResult): boolean {
    const { resource, instances = 1 } = this.#plan
    const instance = endpoint!.keyed?.instance
    const key = instance?.id ?? (instances > 1 && connection ? connection : endpoint!.id)
    // An explicit PassiveHealthCheck counts by the status alone, as in Consul.
    const isExplicit = resource.passiveHealthCheck !== undefined
    if (isLimit(result) && !isExplicit) return true
    if (!isServerFault(result)) {
      this.#spread.served(key, respondedMs)
      this.#answered(endpoint!, connection)
      return true
    }
    const wasEjected = instance ? this.instances?.outlier.avoids(instance) : !isBehindGateways(resource) && this.outlier.avoids(endpoint!)
    if (result === 'error' || result === 'broken') this.#spread.erred(key, respondedMs)
    const isExcused = result === 'error' && !isExplicit && isBehindGateways(resource) && this.#followsRequests(hash)
    if (!isExcused) this.#erred(endpoint!, connection)
    return !wasEjected && !(result === 'broken' && this.#spread.isConfined)
  }

  /** True if an error is probably caused by its request: the same user has had the last one, or most instances return errors. */
  #followsRequests(hash: number | undefined): boolean {
    const isSameUser = hash !== undefined && hash === this.#erringHash
    this.#erringHash = hash
    return isSameUser || this.#spread.isWidespread
  }

  #answered(endpoint: Endpoint, connection: AttemptConnection | undefined): void {
    this.outlier.answered(endpoint)
    if (endpoint.keyed) this.instances?.outlier.answered(endpoint.keyed.instance)
    if (connection !== undefined) connection.failures = 0
  }

  stalled(endpoint: Endpoint): void {
    this.#log.warn(
      { upstream: this.#plan.name, endpoint: addressOf(endpoint), cause: 'silent' },
      'a connection answers no pings, and is replaced',
    )
  }

  /**
   * Records that a sidecar could not reach its app. Behind a peer's gateway there may be several instances, each on different connections.
   * Unless the connection has a key, only its first report then counts, and the gateway is ejected after as many reports as there are
   * instances.
   */
  unreached(endpoint: Endpoint, isFirstReport: boolean): void {
    const instance = endpoint.keyed?.instance
    if (instance) {
      if (this.instances?.outlier.unreached(addressOf(instance), 1)) this.#ejectedInstance(instance, 'app-unreached')
      return
    }
    const { resource, instances = 1 } = this.#plan
    const reports = !isBehindGateways(resource) || instances < 2 ? 1 : Math.max(minGatewayConnections, instances)
    if (reports > 1 && !isFirstReport) return
    if (this.outlier.unreached(addressOf(endpoint), reports)) this.#ejected(endpoint, 'app-unreached')
  }

  /**
   * Records a server error for outlier detection. If a gateway has chosen the instance, the connection that leads to it is ejected in its
   * place.
   */
  #erred(endpoint: Endpoint, connection: AttemptConnection | undefined): void {
    const { outlier, instances = 1 } = this.#plan
    const instance = endpoint.keyed?.instance
    if (instance && this.instances?.outlier.erred(instance)) this.#ejectedInstance(instance, 'responses')
    const ejectsConnection = !instance && instances > 1 && connection?.erred(outlier, instances) === true
    if (this.outlier.erred(endpoint)) this.#ejected(endpoint, 'responses')
    else if (ejectsConnection) this.#ejected(endpoint, 'responses', undefined, 'an instance behind the gateway')
  }

  silenceOf(endpoint: Endpoint): Silence {
    const { id } = endpoint.keyed?.instance ?? endpoint
    let silence = this.#silences.get(id)
    if (silence === undefined) this.#silences.set(id, (silence = new Silence()))
    return silence
  }

  #ejectedInstance({ id }: Endpoint, cause: EjectionCause, detail?: string): void {
    this.#logEjection('the instance', id, cause, detail)
  }

  #ejected({ address, port }: Endpoint, cause: EjectionCause, detail?: string, what?: string): void {
    const { resource, behind } = this.#plan
    const subject =
      what ??
      (behind ? 'the route through the local gateway' : isBehindGateways(resource) ? 'the route through the gateway' : 'the endpoint')
    this.#logEjection(subject, hostPort(address, port), cause, detail)
  }

  #logEjection(subject: string, endpoint: string, cause: EjectionCause, detail: string | undefined): void {
    this.#ejections[cause].count += 1
    const { name, resource } = this.#plan
    const text = `ejected ${subject} ${endpoint} for ${shown(resource)}: ${avoidanceCauses[cause]}${detail ? ` (${detail})` : ''}`
    this.#log.warn({ upstream: name, endpoint, cause, detail }, `${text}; calls prefer the other endpoints, if there are any`)
  }
}
