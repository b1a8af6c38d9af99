/**
 * Reports the traffic of this process while the agent asks for it. It has no timer: the `sync` lines of the snapshot stream drive it. While
 * the agent asks for no reports, it only keeps a few samples of the counters, so that the first report already covers a whole window. The
 * warnings about upstreams and the reports of calls with peers come from the same samples.
 */
import { randomUUID } from 'node:crypto'
import { hostOfUrl, isLoopbackHost } from '../../lib/net/address.ts'
import type { AgentAddress } from '../../lib/net/agent-address.ts'
import { messageOf } from '../../lib/errors.ts'
import type { Logger } from '../../lib/log.ts'
import { usableMemoryBytes } from '../../lib/usable-memory.ts'
import type { Plan } from '../../mesh/plan/plan.ts'
import type { NamesFault } from '../../wire/dns/host-names.ts'
import { snapshotHeartbeatMs } from '../../wire/proxies/internal-api.ts'
import { observedPath } from '../../wire/proxies/observed.ts'
import { TrafficAsk, trafficReportPath, type TrafficReport, trafficWindowMs, reportLimits } from '../../wire/proxies/traffic-report.ts'
import { durationBoundsMs } from '../telemetry/durations.ts'
import type { ProxyMetrics } from '../telemetry/metrics.ts'
import { InternalClient } from '../../api-client/internal-client.ts'
import { CallOutcomes } from './call-outcomes.ts'
import { PeerCalls } from './peer-calls.ts'
import { TrafficHistory } from './traffic-history.ts'
import { countedBetween, isEmpty, takeSample, type TrafficSample } from './traffic-sample.ts'
import { openIn, remainingIn } from './traffic-served.ts'
import { namesOf } from './traffic-targets.ts'
import { UpstreamWarnings } from './upstream-warnings.ts'

export interface TrafficReporterOptions {
  agent: AgentAddress
  proxyId: string
  kind?: Plan['self']['kind']
  metrics: ProxyMetrics
  state: { readonly plan: Plan | undefined; readonly identity: { validBeforeMs: number } | undefined }
  logger: Logger
  signal: AbortSignal
}

const sampleMs = { asked: 1000, unasked: trafficWindowMs / 2 } as const
const repeatNamesMs = 300_000

/**
 * A keep-alive connection saves a TLS handshake for each report. The proxies of the agent's own host share a connection limit, which allows
 * for one more connection of each sidecar only on loopback. They close theirs when the agent stops asking.
 */
function clientOf(agent: AgentAddress): InternalClient {
  const isTls = agent.url.startsWith('https:')
  const client = new InternalClient(agent, { keepAlive: isTls && agent.node !== undefined })
  return isTls && agent.node === undefined && isLoopbackHost(hostOfUrl(agent.url)) ? client.forBursts() : client
}

export class TrafficReporter {
  readonly #options: TrafficReporterOptions
  readonly #agent: InternalClient
  readonly #process = randomUUID().slice(0, 13)
  readonly #memoryBytes = usableMemoryBytes()
  /** Samples of the counters, oldest first. The first one is the start of the report window. */
  readonly #samples: TrafficSample[]
  readonly #history: TrafficHistory
  readonly #warnings: UpstreamWarnings
  readonly #peerCalls: PeerCalls
  readonly #outcomes = new CallOutcomes()
  #round: string | undefined
  #dueMs = 0
  /** The value of `metrics.activity()` at the last sample. */
  #activity = 0
  #isSending = false
  #staleCache: unknown
  #namesReport: { faults: NamesFault[]; repeatAtMs: number } | undefined

  constructor(options: TrafficReporterOptions) {
    const { agent, metrics, signal } = options
    this.#options = options
    this.#warnings = new UpstreamWarnings(options.logger)
    this.#agent = clientOf(agent)
    signal.addEventListener('abort', () => this.#agent.close(), { once: true })
    this.#peerCalls = new PeerCalls(peerCalls => this.#agent.put(observedPath(options.proxyId), { sightings: [], peerCalls }, signal))
    this.#samples = [takeSample(metrics, performance.now())]
    this.#history = new TrafficHistory(this.#samples[0]!)
  }

  /** Called for each `sync` line, with its `asks.traffic`. Takes a sample and sends a report when they are due. */
  onSync(asked: unknown, staleCache?: unknown): void {
    const nowMs = performance.now()
    void this.#reportNames(nowMs)
    const ask = asked === undefined ? undefined : TrafficAsk.safeParse(asked).data
    // The proxies of a large cluster spread their reports over the interval.
    if (ask && ask.round !== this.#round) this.#dueMs = nowMs + Math.random() * Math.max(0, ask.everyMs - sampleMs.asked)
    this.#round = ask?.round
    if (staleCache !== this.#staleCache) this.#dueMs = nowMs
    this.#staleCache = staleCache
    const isDue = ask !== undefined && nowMs >= this.#dueMs && !this.#isSending
    const samples = this.#samples
    const { metrics, state } = this.#options
    const { plan } = state
    if (!isDue && nowMs - samples.at(-1)!.atMs < sampleMs[this.#outcomes.isBehind(plan) ? 'asked' : 'unasked']) return
    const [previous, activity] = [samples.at(-1)!, metrics.activity()]
    samples.push(isDue || activity !== this.#activity ? takeSample(metrics, nowMs, previous) : { ...previous, atMs: nowMs })
    if (plan) this.#outcomes.add(previous, samples.at(-1)!, plan, activity !== this.#activity)
    this.#activity = activity
    this.#history.add(samples.at(-1)!)
    while (nowMs - samples[1]!.atMs >= trafficWindowMs) samples.shift()
    if (plan)
      this.#peerCalls
        .report(previous, samples.at(-1)!, plan)
        .catch((error: unknown) => this.#options.logger.debug({ error: messageOf(error) }, 'failed to report calls with peers; retrying'))
    const isIdle = samples[0]!.counts === samples.at(-1)!.counts
    if (plan?.self.kind === 'sidecar' && !isIdle)
      this.#warnings.check(plan.self, countedBetween(samples[0]!, samples.at(-1)!, plan).upstreams, nowMs)
    if (!isDue) return
    this.#dueMs = nowMs + Math.max(ask.everyMs, sampleMs.asked)
    void this.#send({
      ...this.#report(ask),
      ...(typeof staleCache === 'string' && { staleCache: staleCache.slice(0, reportLimits.nameLength) }),
    })
  }

  /** Reports the check of the host's names without being asked, so that alerts have it. The repetition corrects a restored server. */
  async #reportNames(nowMs: number): Promise<void> {
    const { metrics, proxyId, logger, signal } = this.#options
    const faults = metrics.gauges.namesFaults()
    if (!faults || (faults === this.#namesReport?.faults && nowMs < this.#namesReport.repeatAtMs)) return
    this.#namesReport = { faults, repeatAtMs: nowMs + repeatNamesMs }
    try {
      await this.#agent.put(observedPath(proxyId), { sightings: [], namesFaults: faults }, signal)
    } catch (error) {
      this.#namesReport.repeatAtMs = nowMs + trafficWindowMs
      logger.debug({ error: messageOf(error) }, "failed to report the check of the host's names; retrying")
    }
  }

  #report({ everyMs }: TrafficAsk): TrafficReport {
    const { plan, identity } = this.#options.state
    const [first, last] = [this.#samples[0]!, this.#samples.at(-1)!]
    const { guests, gauges, keyFailures, limits, waiting } = this.#options.metrics
    const reversePeers = [...gauges.reverseSessions].flatMap(([peer, usable]) => (usable() > 0 ? peer : []))
    const counted = countedBetween(first, last, plan)
    const stalled = [...waiting].flatMap(([upstream, requests]) => {
      const stall = requests.stall(last.atMs)
      return stall ? { ...(upstream !== '' && { upstream: namesOf(upstream) }), ...stall } : []
    })
    return {
      process: this.#process,
      windowMs: Math.max(sampleMs.asked, Math.round(last.atMs - first.atMs)),
      validMs: 2 * (everyMs + snapshotHeartbeatMs),
      nowMs: Date.now(),
      certificateMs: identity ? identity.validBeforeMs - Date.now() : null,
      boundsMs: isEmpty(counted.inbound) && counted.upstreams.length === 0 ? [] : [...durationBoundsMs],
      ...counted,
      countsServed: true,
      ...(gauges.isBinding() && { isBinding: true }),
      ...this.#history.report(),
      ...(this.#options.kind === 'mesh-gateway' && { guests: guests.read(), reversePeers, unreachedMs: gauges.unreachedMs() }),
      ...(stalled.length > 0 && { stalled: stalled.slice(0, reportLimits.upstreams) }),
      ...remainingIn(this.#options.metrics),
      ...openIn(this.#options.metrics),
      limits: limits.read(),
      outcomes: this.#outcomes.report(last.atMs),
      appRoute: gauges.appRoute?.knownRoute(),
      unboundMetrics: gauges.unboundOutlet(),
      memoryBytes: this.#memoryBytes,
      keyFailures: Array.from(keyFailures, ({ sinceMs, ...each }) => ({ ...each, ageMs: Math.max(0, last.atMs - sinceMs) })),
    }
  }

  async #send(report: TrafficReport): Promise<void> {
    const { proxyId, logger, signal } = this.#options
    this.#isSending = true
    try {
      await this.#agent.put(trafficReportPath(proxyId), report, signal)
    } catch (error) {
      logger.debug({ error: messageOf(error) }, 'failed to report the traffic to the agent; the next report covers it')
    } finally {
      this.#isSending = false
    }
  }
}
