/** Limits of one upstream: circuit breaker thresholds, the retry budget and the ejection of endpoints, with their metrics and log lines. */
import { hostPort } from '../../lib/net/address.ts'
import type { Logger } from '../../lib/log.ts'
import { Circuit } from '../../mesh/balance/circuit.ts'
import { Outlier, type EjectionCause } from '../../mesh/balance/outlier.ts'
import type { AttemptConnection, UpstreamShare } from '../../mesh/balance/request-attempts.ts'
import { RetryBudget } from '../../mesh/balance/retry-budget.ts'
import type { UpstreamPlan } from '../../mesh/plan/plan.ts'
import { shown } from '../../mesh/names/service-name.ts'
import { addressOf, isBehindGateways, type Endpoint } from '../../mesh/snapshot/snapshot.ts'
import type { ConnectFailure, Refused } from '../http1/request-handler.ts'
import { resetText } from '../http1/writer.ts'
import type { CircuitLimit, ProxyMetrics, RetryOutcome, Tally } from '../telemetry/metrics.ts'
import { EndpointLog } from './endpoint-log.ts'

/**
 * Minimum number of multiplexed connections to a gateway. Several are needed because the gateway pins each connection to one instance, and
 * the importing proxy cannot choose the instance.
 */
export const minGatewayConnections = 4

/** The failure when a circuit breaker threshold is exceeded. Envoy has the same name for it (response flag UO). */
export const overflow: ConnectFailure = { reset: 'overflow' }
/** The response to a request that exceeds the limit on concurrent requests. */
export const tooMany: Refused = { ok: false, status: 503, body: resetText(overflow.reset), reason: 'overflow' }

const circuitFields = { connections: 'maxConnections', pending: 'maxPendingRequests', requests: 'maxConcurrentRequests' } as const

const ejectionWords: Readonly<Record<EjectionCause, string>> = {
  unreachable: 'no connection can be opened',
  'app-unreached': 'a sidecar there cannot reach its app',
  responses: 'consecutive requests got a server error or no response',
}

export class UpstreamLimits implements UpstreamShare {
  readonly circuit: Circuit
  readonly budget: RetryBudget
  readonly outlier: Outlier
  readonly retries: Readonly<Record<RetryOutcome, Tally>>
  readonly #overflows: Readonly<Record<CircuitLimit, Tally>>
  readonly #ejections: Readonly<Record<EjectionCause, Tally>>
  readonly #log: EndpointLog
  readonly #report: ProxyMetrics['limits']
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

  stalled(endpoint: Endpoint): void {
    this.#log.warn(
      { upstream: this.#plan.name, endpoint: addressOf(endpoint), cause: 'silent' },
      'a connection answers no pings, and is replaced',
    )
  }

  /**
   * Records that a sidecar could not reach its app. Behind a peer's gateway there may be several instances, each on different connections.
   * In that case only the first report of each connection counts, and the gateway is ejected after as many reports as there are instances.
   */
  unreached(endpoint: Endpoint, isFirstReport: boolean): void {
    const { resource, instances = 1 } = this.#plan
    const reports = !isBehindGateways(resource) || instances < 2 ? 1 : Math.max(minGatewayConnections, instances)
    if (reports > 1 && !isFirstReport) return
    if (this.outlier.unreached(addressOf(endpoint), reports)) this.#ejected(endpoint, 'app-unreached')
  }

  /**
   * Records a server error for outlier detection. The instances of a peer are not endpoints here, so the gateway connection that leads to
   * an instance is ejected in its place.
   */
  erred(endpoint: Endpoint, connection: AttemptConnection | undefined): void {
    const { outlier, instances = 1 } = this.#plan
    const ejectsConnection = instances > 1 && connection?.erred(outlier, instances) === true
    if (this.outlier.erred(endpoint)) this.#ejected(endpoint, 'responses')
    else if (ejectsConnection) this.#ejected(endpoint, 'responses', undefined, 'an instance behind the gateway')
  }

  #ejected({ address, port }: Endpoint, cause: EjectionCause, detail?: string, what?: string): void {
    this.#ejections[cause].count += 1
    const { name, resource, behind } = this.#plan
    const endpoint = hostPort(address, port)
    const subject =
      what ??
      (behind ? 'the route through the local gateway' : isBehindGateways(resource) ? 'the route through the gateway' : 'the endpoint')
    const text = `ejected ${subject} ${endpoint} for ${shown(resource)}: ${ejectionWords[cause]}${detail ? ` (${detail})` : ''}`
    this.#log.warn({ upstream: name, endpoint, cause, detail }, `${text}; calls prefer the other endpoints, if there are any`)
  }
}
