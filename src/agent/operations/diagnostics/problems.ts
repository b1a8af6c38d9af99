/** Says in plain words what is wrong in the rows of a traffic summary. The alert rules in examples/monitoring have the same thresholds. */
import { compareText } from '../../../lib/collections/order.ts'
import { type AdviceText, advised, commandsIn, isthmus, plainText } from '../../../lib/text/advice.ts'
import { tooOldText } from '../../../lib/version.ts'
import { shellWord } from '../../../lib/text/shell-word.ts'
import { importCommand } from '../../../mesh/authorization/imports.ts'
import { faultFractions, explainFailures, ownerName } from '../../../mesh/explain/explain-failures.ts'
import { failureReasons, type Explained } from '../../../mesh/failures/failure-reasons.ts'
import { shown } from '../../../mesh/names/service-name.ts'
import { failingTarget } from '../../../mesh/diagnostics/failing-target.ts'
import { shortTime, type Problem, type ProxyCondition, type Rates } from '../../../mesh/diagnostics/traffic-summary.ts'
import { slowMs, type Target } from '../../../wire/proxies/traffic-report.ts'
import { proxyNodeLimits } from '../../nodes/agentless/proxy-nodes.ts'
import { ofAvoided } from './avoided-problems.ts'
import { ofUnreadyPods } from './unready-pods.ts'
import { usageRates } from '../../mesh/traffic/caller-rows.ts'
import { explainClosed } from '../../mesh/traffic/failure-causes.ts'
import { rounded, type Failures } from '../../mesh/traffic/rate-sum.ts'
import type { ServiceRows, TrafficRows } from '../../mesh/traffic/traffic-rows.ts'
import { problemKinds, type ProblemKind } from '../../../mesh/diagnostics/problem-kinds.ts'

export const problemLimits = {
  /** The threshold for the 90th percentile of request duration. */
  slowMs,
  /** If a request and its response average at least this size, slowness is attributed to the transfer and not to the app. */
  transferBytes: 100_000,
  errorFraction: faultFractions.errorFraction,
  /** The threshold for the fraction of TCP connections to a peer that are closed without a response. */
  unansweredFraction: faultFractions.unansweredFraction,
  /** A leaf certificate is valid for at least an hour and is renewed earlier than this, so less remaining time means that renewal fails. */
  leafSeconds: 300,
  /** A peer that is silent for this long has missed two heartbeats. */
  peerSilentSeconds: 35,
} as const

export interface ClusterFacts {
  /** True if peers need a mesh gateway of this cluster, but none is registered. */
  lacksGateway: boolean
  isUp?: boolean
  isNodeOfUp?: (node: string) => boolean
}

const startAgain = 'The log of this host has the cause. To start what has stopped: isthmus up'

export type Found = Partial<Omit<Problem, 'advice' | 'commands'>> & { kind: ProblemKind; text: string; advice: AdviceText }

const maxNamed = 3

export function problemsOf({ services }: TrafficRows, cluster: ClusterFacts, others: Iterable<Found>): Problem[] {
  const found = [...others, ...ofCluster(cluster)]
  const ofOwnProxies = (rows: ServiceRows) => ofProxies(rows, cluster)
  const recorded = new Map(found.flatMap(each => (each.kind === 'intention-missing' ? [[`${each.source} ${each.destination}`, each]] : [])))
  const cutOff = cutOffTargets(services)
  const timedOut = timedOutTargets(services)
  const ofOwnApp = (rows: ServiceRows) => ofApp(rows, timedOut)
  const ofCalls = (rows: ServiceRows) => ofUpstreams(rows, cutOff)
  for (const rows of services)
    for (const find of [ofOwnProxies, ofOwnApp, ofDenials, ofClosed, ofCalls])
      for (const each of find(rows)) {
        // Kubernetes may report the same denied call. Keep one problem, with the Kubernetes advice, which names the resource that would allow
        // it.
        const known = each.kind === 'intention-missing' ? recorded.get(`${each.source} ${each.destination}`) : undefined
        if (known) found.splice(found.indexOf(known), 1)
        found.push({ ...each, service: rows.traffic.service, advice: (known ?? each).advice })
      }
  return inOrder(found)
}

/** Completes the problems, and sorts them: critical ones first, and causes before their symptoms. */
export function inOrder(found: readonly (Found | Problem)[]): Problem[] {
  const rank = ({ kind }: Problem) => problemKinds.indexOf(kind as ProblemKind)
  return found
    .map(each => ({ severity: 'warning' as const, service: '', peer: '', source: '', destination: '', ...each }))
    .map(({ advice, ...each }) => ({ ...each, advice: plainText(advice), ...(commandsIn(advice) && { commands: commandsIn(advice) }) }))
    .sort((a, b) => compareText(a.severity, b.severity) || rank(a) - rank(b) || compareText(a.service, b.service))
}

export function expiresSoon({ certificateSeconds }: ProxyCondition): boolean {
  return certificateSeconds !== null && certificateSeconds < problemLimits.leafSeconds
}

function* ofCluster({ lacksGateway, isUp }: ClusterFacts): Generator<Found> {
  if (lacksGateway) {
    const text = 'No mesh gateway is registered, so peers cannot call the exported services.'
    const advice = isUp ? startAgain : advised`Start one: ${isthmus`gateway --address HOST:PORT`}; if one runs, see ${isthmus`acl report`}.`
    yield { kind: 'gateway-down', severity: 'critical', text, advice }
  }
}

function* ofProxies(
  { traffic: { service, kind, proxiesUp }, proxies, appFault }: ServiceRows,
  { isNodeOfUp }: ClusterFacts,
): Generator<Found> {
  const proxy = kind === 'sidecar' && !proxies[0]?.isGateway ? `sidecar of ${service}` : `gateway ${service}`
  const old = proxies.filter(each => each.isTooOld)
  if (old.length > 0)
    yield {
      kind: 'not-enforced',
      severity: 'critical',
      text: `The ${proxy} on ${nodesOf(old)} is refused, and follows its last rules until its certificate expires.`,
      advice: tooOldText('It or its agent'),
    }
  const refused = proxies.filter(each => each.isRefused && !each.isTooOld)
  if (refused.length > 0) {
    yield {
      kind: 'token-refused',
      severity: 'critical',
      text: `The ${proxy} on ${nodesOf(refused)} runs, but its token is refused, so it gets no endpoints and no new certificate.`,
      advice: `Give it a token with service:write for ${service}. If it was evicted, stop it.`,
      ...(refused.every(each => isNodeOfUp?.(each.node)) && { advice: 'Restore its token: isthmus up', cause: 'token of up' }),
    }
  }
  const silent = proxies.filter(({ isAgentLost, isRefused }) => isAgentLost && !isRefused)
  const asLost = { kind: kind === 'sidecar' ? 'agent-lost' : 'gateway-down', severity: proxiesUp === 0 ? 'critical' : 'warning' } as const
  const lost = silent.filter(({ isOwnNode }) => !isOwnNode)
  if (lost.length > 0) {
    const cause = `The agent on ${nodesOf(lost)} does not answer.`
    const text = `${cause} If the ${proxy} still runs there, it gets no changes.`
    const { node } = lost[0]!
    const advice = isNodeOfUp?.(node)
      ? advised`Run "isthmus up" there. If that host is lost, end its access: ${isthmus`evict ${node}`}`
      : advised`Start the agent, or remove a host that is gone: ${isthmus`force-leave --prune ${node}`}`
    yield { ...asLost, text, cause, advice }
  }
  const ended = silent.filter(({ isOwnNode }) => isOwnNode)
  if (ended.length > 0) {
    const text = `The process with the ${proxy} on ${nodesOf(ended)} has ended, or reaches no server. If it still runs, it gets no changes.`
    yield {
      ...asLost,
      text,
      advice: `Start it again; otherwise its node is removed within ${shortTime(proxyNodeLimits.removeMs)}. If it runs, read its log, and check its host's clock.`,
    }
  }
  const down = proxies.filter(({ state, isRefused, isAgentLost }) => state === 'down' && !isRefused && !isAgentLost)
  if (down.length > 0) {
    yield {
      kind: kind === 'sidecar' ? 'proxy-down' : 'gateway-down',
      severity: proxiesUp === 0 ? 'critical' : 'warning',
      text: `The ${proxy} is down on ${nodesOf(down)}; ${proxiesUp} of ${proxies.length} up.`,
      advice: 'Start it there, or deregister it. If it runs and its host has a new address, restart the agent there.',
      // One process runs all sidecars of such a host.
      ...(down.length === 1 && isNodeOfUp?.(down[0]!.node) && { advice: startAgain, cause: `${kind} on ${down[0]!.node}` }),
    }
  }
  const failing = proxies.filter(({ state, isAppDown }) => state !== 'down' && isAppDown)
  if (failing.length > 0) {
    const healthy = proxiesUp - failing.length
    yield {
      kind: 'app-down',
      severity: healthy === 0 ? 'critical' : 'warning',
      text: `A check of ${service} is critical on ${nodesOf(failing)}, so it gets no calls there; ${healthy} of ${proxies.length} healthy.${appFault ? ` ${appFault.text}` : ''}`,
      advice: appFault?.advice ?? 'Start the app or correct its port; the output of the check is in /v1/health/state/critical.',
    }
  }
  yield* ofUnreadyPods(service, proxies)
  const advice = 'Read its log; check its agent, its token and the clock of its host.'
  const expiring = proxies.filter(expiresSoon).sort((a, b) => a.certificateSeconds! - b.certificateSeconds!)
  for (const isExpired of [true, false]) {
    const some = expiring.filter(each => isExpired === each.certificateSeconds! < 0)
    if (some.length > 0) yield expiry(`The certificate of the ${proxy} on ${nodesOf(some)}`, some[0]!.certificateSeconds!, advice)
  }
  const detached = proxies.filter(({ state, isRefused }) => state === 'detached' && !isRefused)
  if (detached.length > 0) {
    const text = `The ${proxy} on ${nodesOf(detached)} reaches no server, or its agent refuses its token, so it gets no changes and no new certificate.`
    yield { kind: 'proxy-detached', text, advice }
  }
}

/** Returns the services for which a caller's sidecar in this cluster reports that its own timeout ended calls. */
function timedOutTargets(services: readonly ServiceRows[]): Set<string> {
  return new Set(
    services.flatMap(({ failures }) => [...failures.upstreams].flatMap(([name, { reason }]) => (reason === 'timeout' ? name : []))),
  )
}

function* ofApp({ traffic: all, usage, failures, isEdge, reports }: ServiceRows, timedOut: ReadonlySet<string>): Generator<Found> {
  // Errors and delays behind an ingress or API gateway are reported for the services that cause them, not for the gateway.
  const traffic = isEdge ? { ...all, errors: 0 } : all
  const { service, kind } = traffic
  if (kind !== 'sidecar') return
  const advice = 'Its own sidecar measures this: look at the app and at what it calls.'
  // `connections` already includes the failed ones, because the sidecar accepts a connection before it fails to forward it.
  const share = failedShare(traffic, failures.inbound, traffic.connections)
  const { reason } = failures.inbound
  // The app is not at fault for calls that a limit has refused. limit-problems.ts reports those.
  const isAtLimit = reason === 'overflow' && isByProxy(traffic, failures.inbound) && reports?.some(each => each.limits?.length) === true
  const isCutShort =
    share > problemLimits.errorFraction && isByProxy(traffic, failures.inbound) && (reason === 'timeout' || reason === 'client-abort')
  if (!isEdge && !isCutShort && (traffic.p90Ms ?? 0) > slowMs) {
    const { requests, receivedBytes, sentBytes } = usageRates(usage)
    const bytes = requests > 0 ? (receivedBytes + sentBytes) / requests : 0
    if (bytes >= problemLimits.transferBytes)
      yield {
        kind: 'app-slow',
        text: `Requests to ${service} transfer ${(bytes / 1e6).toFixed(1)} MB on average, and ${slowness(traffic)}.`,
        advice: 'The time includes the transfer: look at the network, and at any bandwidth limit of "isthmus peering limit".',
      }
    else if (isSlow(traffic, failures.inbound)) yield { kind: 'app-slow', text: `${service} is slow: ${slowness(traffic)}.`, advice }
  }
  if (isCutShort) {
    if (reason === 'client-abort' && timedOut.has(service)) return
    const text = `${percent(share)} of the requests to ${service} are cut short`
    yield { kind: 'app-failing', severity: severityOf(share), advice, ...withCause(text, explainFailures(failures.inbound)) }
  } else if (share > problemLimits.errorFraction && traffic.requests === 0 && failures.inbound.reason === 'rate-limited') {
    yield {
      kind: 'calls-denied',
      text: `${service} refuses ${percent(share)} of its connections: their callers are over a quota.`,
      advice: `Raise the quota, or have the callers open fewer connections. To see it: isthmus why CALLER ${shellWord(service)}`,
    }
  } else if (share > problemLimits.errorFraction && !isAtLimit) {
    const text = `${service} fails ${percent(share)} of its ${traffic.requests > 0 ? 'requests' : 'connections'}`
    const cause = isByProxy(traffic, failures.inbound) ? withCause(text, explainFailures(failures.inbound)) : { text: `${text}.` }
    yield { kind: 'app-failing', severity: severityOf(share), advice, ...cause }
  }
}

function* ofDenials({ traffic: { service: destination, deniedCallers }, withPermissions }: ServiceRows): Generator<Found> {
  for (const caller of deniedCallers) {
    const { reason, peer } = caller
    const source = caller.service === '' ? '' : shown(caller)
    const calls = { source, destination, peer, advice: seeWhy(source || 'CALLER', destination) }
    const denied = `Calls from ${source || 'other services'} to ${destination} are denied`
    if (reason !== 'denied-by-default')
      yield { ...calls, kind: 'calls-denied', text: `${denied} ${failureReasons.get(reason)?.denial ?? `(${reason})`}.` }
    else if (withPermissions.has(source))
      yield { ...calls, kind: 'calls-denied', text: `${denied}: no permission of their intention matches them.` }
    else yield { ...calls, kind: 'intention-missing', severity: 'critical', text: `${denied}: no intention allows them.` }
  }
}

function* ofClosed({ traffic: { service: source }, closed }: ServiceRows): Generator<Found> {
  for (const each of closed) {
    const destination = shown(each)
    const { cause, advice } = explainClosed(each)
    const text = `${source} ${each.refusal ? 'may not call' : each.holdsPort ? 'cannot call' : 'has no port for'} its upstream ${destination}: ${cause}.`
    yield {
      kind: 'upstream-closed',
      severity: 'critical',
      source,
      destination,
      peer: each.peer,
      text,
      advice,
      ...(['unknown-peer', 'peering-down'].includes(each.reason) && { cause }),
    }
  }
}

/** Returns the qualified names of the services to which every connection attempt of the local mesh gateways fails. */
function cutOffTargets(services: readonly ServiceRows[]): Set<string> {
  const dialled = services.flatMap(({ traffic }) => (traffic.kind === 'mesh-gateway' ? traffic.upstreams : []))
  const names = new Set(dialled.filter(each => each.failedConnections > 0).map(shown))
  for (const each of dialled) if (each.connections > 0) names.delete(shown(each))
  return names
}

/** The caller's sidecar cannot tell which hop fails beyond the local mesh gateway, so this uses the gateway's own report. */
function explainCutOff({ reason, mark, target }: Failures, cutOff: ReadonlySet<string>): Explained | undefined {
  if (reason !== 'endpoint-unreachable' || mark?.kind !== 'own-gateway' || !target || !cutOff.has(shown(target))) return undefined
  return {
    cause: `the local mesh gateway cannot reach the gateways of ${ownerName(target)}`,
    advice: 'Its log names their addresses: check the network between the gateways, and that the remote ones run.',
  }
}

function* ofUpstreams(
  { traffic: { service: source, kind, upstreams }, failures, redirects, closed }: ServiceRows,
  cutOff: ReadonlySet<string>,
): Generator<Found> {
  for (const each of upstreams) {
    const destination = shown(each)
    const { requests, connections } = each
    const known = failures.upstreams.get(destination)!
    const { only, denials, failovers } = known.targets
    // Without a reported target, use the upstream's own peer or partition.
    const owner = only ?? { partition: each.partition, peer: each.partition ? '' : each.peer || (redirects.get(each.service) ?? '') }
    const { peer, partition } = owner
    const calls =
      kind === 'sidecar' ? { source, destination, peer, advice: seeWhy(source, destination) } : { peer, advice: 'Read its log.' }
    const between = `from ${source} to ${destination}`
    const at = (target: Target | undefined) => (target && shown(target) !== destination ? ` at ${shown(target)}` : '')
    // `ofClosed` reports a listed upstream that is down.
    if (known.reason === 'peer-unavailable' && closed.some(other => shown(other) === destination)) continue
    // The caller's own proxy answers these calls with 403, so the peer must not be blamed for them.
    if (known.rate > 0 && ['not-imported', 'share-ended', 'foreign-page'].includes(known.reason)) {
      const allowing = known.reason === 'not-imported' && { advice: advised`To allow them: ${importCommand(source, known.target ?? each)}` }
      const cause = withCause(`Calls ${between} are refused${at(known.target)}`, failureReasons.get(known.reason)!.call!)
      if (!closed.some(other => shown(other) === destination))
        yield { ...calls, kind: 'upstream-refusing', ...(known.reason === 'foreign-page' ? cause : { text: cause.text }), ...allowing }
      continue
    }
    const share = failedShare(each, known, connections + known.rate)
    if (share > problemLimits.errorFraction) {
      const text = `${percent(share)} of the ${requests > 0 ? 'calls' : 'connections'} ${between} fail`
      const { target, explained } = known
      const found = isByProxy(each, known)
        ? (explained ?? explainCutOff(known, cutOff) ?? explainFailures(known, target ?? owner))
        : undefined
      const failing = failingTarget(each, only)
      const cause = found ? withCause(`${text}${at(target)}`, found) : { text: `${text}${at(failing)}.` }
      const shared = found && known.reason !== 'timeout' && (target?.peer ?? peer) !== '' ? `${found.cause}.` : undefined
      yield {
        ...calls,
        ...(shared && { cause: shared }),
        peer: !found && each.servedBy ? (failing?.peer ?? '') : (target?.peer ?? peer),
        kind: 'upstream-failing',
        severity: severityOf(share),
        ...cause,
      }
    } else if (requests === 0 && connections === 0 && each.failedConnections > 0)
      yield { ...calls, kind: 'upstream-failing', text: `New connections ${between} fail.` }
    else if (kind === 'sidecar' && each.failedConnections > 0 && known.rate === 0 && failovers.size === 0 && !each.avoided) {
      const text = `${source} cannot connect to some endpoints of ${destination}; its calls go to the others.`
      yield { ...calls, kind: 'upstream-failing', text, advice: `The log of the sidecar of ${source} names the ejected endpoints.` }
    }
    if (share <= problemLimits.errorFraction && known.abandoned > connections * problemLimits.unansweredFraction) {
      const text = `Connections ${between} get no response${at(only)} after the caller has closed its side: the app hangs or is down, or they are denied.`
      yield { ...calls, kind: 'upstream-failing', text }
    }
    for (const { target, rate } of denials.values()) {
      const denied = shareOf(rate, requests)
      const text = `${denied < 0.01 ? 'Some' : percent(denied)} of the calls ${between} are denied${at(target)}, by the intentions of ${ownerName(target)}.`
      yield { ...calls, peer: target.peer, kind: 'upstream-refusing', severity: severityOf(denied), text }
    }
    for (const found of ofAvoided(each, between)) yield { ...calls, ...found }
    if (failovers.size > 0 && !each.avoided?.some(({ endpoint }) => endpoint === undefined)) {
      const text = `Calls ${between} have failed over to ${[...failovers].join(', ')}: the preferred target is not healthy, or cannot be reached.`
      yield { ...calls, kind: 'upstream-failover', text }
    }
    // The remaining checks are only for remote services. A service of this partition reports slowness and refusals through its own sidecar.
    if (peer === '' && !partition) continue
    const lacks = `${partition ? `partition ${partition}` : 'the peer'} may lack an intention for them`
    if (isSlow(each, known) && !(known.reason === 'timeout' && share > problemLimits.errorFraction))
      yield { ...calls, kind: 'upstream-slow', text: `Calls ${between} are slow${at(only)}: ${slowness(each)}.` }
    if (requests > 0 && each.clientErrors === requests && denials.size === 0)
      yield {
        ...calls,
        kind: 'upstream-refusing',
        text: `All calls ${between} get a 4xx status${at(only)}; the app may refuse their Host header, ${lacks}, or they are over a quota.`,
      }
    if (known.unanswered > connections * problemLimits.unansweredFraction) {
      const text = `Connections ${between} are closed without a response${at(only)}; ${lacks}, they may be over a quota, or its app is down.`
      yield { ...calls, kind: 'upstream-refusing', text }
    }
  }
}

/** Returns the fraction of requests that failed or, for TCP, the fraction of `connections`. */
function failedShare({ errors, requests }: Rates, { rate }: Failures, connections: number): number {
  return requests > 0 ? errors / requests : rate === 0 ? 0 : shareOf(rate, connections)
}

/** Returns `part / whole`. The rates in rows are rounded, so a part that equals the whole after rounding counts as 1. */
function shareOf(part: number, whole: number): number {
  return rounded(part) >= rounded(whole) ? 1 : part / whole
}

/** True if at least half of the errors arose at the proxies. Otherwise most are responses of the app, and the proxies know no cause. */
function isByProxy({ errors }: Rates, { rate }: Failures): boolean {
  return rate > 0 && rate * 2 >= errors
}

/** Completes the sentence `text` with the cause, and adds the cause's advice if it has any. */
function withCause(text: string, { cause, ...advice }: Explained): { text: string; advice?: AdviceText } {
  return { text: `${text}: ${cause}.`, ...advice }
}

function expiry(subject: string, seconds: number, advice: string): Found {
  const time = shortTime(Math.abs(seconds) * 1000)
  if (seconds < 0) return { kind: 'certificate-expired', severity: 'critical', text: `${subject} expired ${time} ago.`, advice }
  return { kind: 'certificate-expiring', text: `${subject} expires in ${time}.`, advice }
}

const isSlow = ({ p90Ms, requests }: Rates, { slow }: Failures) => (p90Ms ?? 0) > slowMs && rounded(slow * 10) >= requests
const slowness = ({ p90Ms }: Rates) =>
  `more than one request in ten takes over ${problemLimits.slowMs}ms (estimated p90: ${shortTime(p90Ms!)})`
const percent = (share: number) => `${Math.round(100 * share)}%`
const severityOf = (share: number) => (share >= 0.5 ? 'critical' : 'warning')
const seeWhy = (source: string, destination: string) => advised`See why: ${isthmus`why ${source} ${destination}`}`

export function nodesOf(proxies: readonly { node: string }[]): string {
  const nodes = [...new Set(proxies.map(({ node }) => node))]
  return `${nodes.slice(0, maxNamed).join(', ')}${nodes.length > maxNamed ? ` and ${nodes.length - maxNamed} more nodes` : ''}`
}
