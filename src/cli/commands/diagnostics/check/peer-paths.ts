/** Turns the handshakes with a peer's gateways into lines of `check`: one for each fault, however many services it concerns. */
import { setTimeout as delay } from 'node:timers/promises'
import type { WhyCode } from '../../../../mesh/failures/failure-reasons.ts'
import type { TrafficSummary } from '../../../../mesh/diagnostics/traffic-summary.ts'
import type { EndpointProbe } from '../../../../wire/proxies/proxy-queries.ts'
import { trafficWindowMs } from '../../../../wire/proxies/traffic-report.ts'
import type { Causes } from './causes.ts'
import { failed, groupsOf, listedOnce, ok, warning, type Result } from './result.ts'

export type ServiceProbe = EndpointProbe & { service: string }

/**
 * Returns the lines for one peer. `passing` lists the services whose real calls succeed although a probe failed; get it from
 * `passingDespite`.
 */
export function pathResults(peer: string, probes: readonly ServiceProbe[], passing: ReadonlySet<string>, causes: Causes): Result[] {
  // Large packets are probed for only one service per gateway, but a path MTU fault affects all services behind that gateway.
  const narrow = new Map(probes.filter(each => each.code === 'path-mtu').map(each => [each.at, each]))
  const all = probes.map(each => (narrow.has(each.at) && !each.code ? { ...narrow.get(each.at)!, service: each.service } : each))
  const reachable = new Set(all.flatMap(each => (each.code ? [] : each.service)))
  const faults = groupsOf(
    all.filter(each => each.code),
    each => `${each.at} ${each.fault ?? each.text}`,
  ).map(group => {
    const { at, code, text, fault = text, next } = group[0]
    const services = group.map(each => each.service)
    const line = `${listedOnce(services.map(each => `${each}@${peer}`))}: ${at} ${group.length > 1 ? fault : text}`
    const advice = next ?? `ask the operator of ${peer} to run isthmus check`
    const cutOff = services.filter(each => !reachable.has(each))
    // A path MTU fault is not merely a warning, because a gateway that loses large packets still receives its portion of the calls.
    if (cutOff.length === 0 && code !== 'path-mtu') return warning(`${line}\nCalls use the other gateways.`, advice)
    if (isOfThisHost(code!) && services.some(each => passing.has(each)))
      return warning(`${line}\nCalls of sidecars pass, so this concerns only this host, or only new connections.`, advice)
    causes.explain(peer, services)
    return failed(line, advice)
  })
  return [...all.flatMap(each => (each.code ? [] : ok(`${each.service}@${peer} is reachable through ${each.at}`))), ...faults]
}

/**
 * Returns the services whose real calls succeed although this host cannot reach a gateway. The traffic summary `before` may predate the
 * fault, so this waits for a newer summary.
 */
export async function passingDespite(
  probes: readonly ServiceProbe[],
  peer: string,
  before: TrafficSummary,
  readSummary: () => Promise<TrafficSummary>,
): Promise<Set<string>> {
  const passed = passingServices(peer, before)
  if (!probes.some(({ code, service }) => code && isOfThisHost(code) && passed.has(service))) return new Set()
  await delay(1.5 * trafficWindowMs)
  return passingServices(peer, await readSummary())
}

/** True for faults that may affect only this host, because firewalls and egress proxies may treat it differently from the sidecars' hosts. */
function isOfThisHost(code: WhyCode): boolean {
  return ['gateway-unreachable', 'packets-dropped', 'connection-reset', 'tls-intercepted'].includes(code)
}

/** The services of the peer whose recent calls have all passed. */
function passingServices(peer: string, { services, problems }: TrafficSummary): Set<string> {
  const calls = services.flatMap(each => (each.kind === 'sidecar' ? each.upstreams : [])).filter(each => each.peer === peer)
  const isFailing = problems.some(each => each.kind === 'upstream-failing' && each.peer === peer)
  return new Set(
    isFailing ? [] : calls.flatMap(each => (each.requests + each.connections > 0 && each.failedConnections === 0 ? each.service : [])),
  )
}
