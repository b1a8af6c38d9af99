/** Reports faults that affect calls although every health check passes, and that show in no error rate. */
import { hostPort, splitHostPort } from '../../../lib/net/address.ts'
import { advised, isthmus } from '../../../lib/text/advice.ts'
import { listed } from '../../../lib/text/listed.ts'
import type { Authorizer } from '../../../mesh/acl/authorizer.ts'
import { mayReadEntry } from '../../../mesh/acl/entry-permissions.ts'
import { podCheck } from '../../../mesh/catalog/kubernetes.ts'
import { isHostOfUp } from '../../../mesh/catalog/single-host.ts'
import { shown } from '../../../mesh/names/service-name.ts'
import { shortTime } from '../../../mesh/diagnostics/traffic-summary.ts'
import { mayRead, type ServiceRows, type TrafficRows, type TrafficScene } from '../../mesh/traffic/traffic-rows.ts'
import { nodesOf, type Found } from './problems.ts'
import { shareAgain } from './share-command.ts'
import { hostHeaderMeta } from '../../../mesh/match/host-rewrite.ts'

export function* runtimeProblems({ services }: TrafficRows, scene: TrafficScene, by: Authorizer): Generator<Found> {
  for (const rows of services)
    yield* [...ofSilent(rows, scene), ...ofStalls(rows, by), ...ofRemaining(rows, by), ...ofKeys(rows, by), ...ofHost(rows, scene, by)]
  yield* ofCaches(services)
  for (const rows of services) yield* ofMetricsPort(rows, scene)
  for (const name of new Set(by.allows('acl', 'read') ? scene.heard.flatMap(each => each.failingAuthMethods ?? []) : [])) {
    const text = `A server cannot fetch the keys of the auth method ${name}, so logins use the last keys, even revoked ones.`
    yield { kind: 'keys-unavailable', text, advice: "Repair the identity provider; the server's log has the error." }
  }
  const gateways = services.filter(each => each.traffic.kind === 'mesh-gateway')
  const proxies = gateways.flatMap(each => each.proxies)
  // A gateway that is hidden from the reader, or has not reported, may have the sessions.
  const isKnown =
    proxies.length === scene.tables.gateways().value.length && proxies.every(each => each.workers > 0 || each.state === 'down')
  if (isKnown && by.allows('peering', 'read') && scene.heard.every(each => each.complete)) yield* ofReverseSessions(gateways, scene)
}

function* ofSilent({ traffic: { service, kind, proxiesUp }, proxies }: ServiceRows, { tables }: TrafficScene): Generator<Found> {
  const role = kind === 'sidecar' ? 'sidecars' : 'gateway'
  const silent = proxies.filter(each => each.isSilent)
  if (silent.length === 0) return
  yield {
    kind: kind === 'sidecar' ? 'proxy-silent' : 'gateway-silent',
    severity: silent.length === proxiesUp ? 'critical' : 'warning',
    service,
    text: `The ${kind === 'sidecar' ? 'proxy of' : 'gateway'} ${service} on ${nodesOf(silent)} passes its checks, but does not answer the servers: it or its agent hangs, or is cut off.`,
    advice: 'Check its host, and restart it.',
    ...(silent.every(each => isHostOfUp(tables.node(each.node).value?.meta)) && {
      cause: `${role} of up`,
      advice: `Kill its process with kill -9, and it is started again. The file ${role}/pid in the data directory has its id.`,
    }),
  }
}

/** Reports an app or a remote service that has stopped responding. That is only a warning, because a long poll or upload looks the same. */
function* ofStalls({ traffic: { service, kind }, reports = [] }: ServiceRows, by: Authorizer): Generator<Found> {
  const stalls = kind === 'sidecar' ? reports.flatMap(each => each.stalled ?? []) : []
  for (const [destination, same] of Map.groupBy(stalls, each => (each.upstream ? shown(each.upstream) : ''))) {
    const { upstream, ageMs } = same[0]!
    const count = same.reduce((sum, each) => sum + each.count, 0)
    const silence = `has begun no response for ${shortTime(ageMs)}, while ${count === 1 ? 'a request waits' : `${count} requests wait`}.`
    const unless = 'Unless these are long polls or uploads, the app hangs'
    if (!upstream) yield { kind: 'app-slow', service, text: `${service} ${silence}`, advice: `${unless}: restart it.` }
    else if ((upstream.peer || upstream.partition) && mayRead(by, upstream))
      yield {
        kind: 'upstream-slow',
        service,
        source: service,
        destination,
        peer: upstream.peer,
        text: `${destination} ${silence}`,
        advice: `${unless}: tell its operator.`,
      }
  }
}

/** Reports TCP connections that have not returned from a failover target. They still work, so that is only a warning. */
function* ofRemaining({ traffic: { service }, reports = [] }: ServiceRows, by: Authorizer): Generator<Found> {
  const all = reports.flatMap(each => each.remaining ?? []).filter(each => mayRead(by, each.upstream) && mayRead(by, each.target))
  for (const same of Map.groupBy(all, each => `${shown(each.upstream)} ${each.name}`).values()) {
    const { upstream, target, name } = same[0]!
    const [destination, count] = [shown(upstream), same.reduce((sum, each) => sum + each.count, 0)]
    const [connections, remain] = count === 1 ? ['1 TCP connection', 'remains'] : [`${count} TCP connections`, 'remain']
    yield {
      kind: 'connections-remain',
      service,
      source: service,
      destination,
      peer: target.peer,
      text: `${connections} from ${service} to ${destination} ${remain} at the failover target ${name}, while new ones go to a preferred target.`,
      advice: `Open connections cannot move. Make ${service} reconnect: restart it, or limit the lifetime of its pooled connections.`,
    }
  }
}

/** The proxies of one host usually share a cache directory, so each host is one problem. */
function* ofCaches(services: readonly ServiceRows[]): Generator<Found> {
  const stale = services.flatMap(each => each.proxies).filter(each => each.staleCache !== undefined)
  for (const [node, proxies] of Map.groupBy(stale, each => each.node))
    yield {
      kind: 'cache-stale',
      severity: 'critical',
      text: `The cached rules of ${listed(proxies.map(each => each.service))} on ${node} can be neither updated nor deleted (${proxies[0]!.staleCache}). A restart while no server answers may undo revocations.`,
      advice: 'Make that directory writable, or repair its disk. The write is retried every few seconds.',
    }
}

/** A pod needs no such port, because it serves all its metrics at `podStatusPort`. */
function* ofMetricsPort({ traffic: { service }, reports = [] }: ServiceRows, { tables }: TrafficScene): Generator<Found> {
  const unbound = reports.filter(each => each.unboundMetrics && !tables.checkOf(each.node, podCheck.checkId))
  if (unbound.length === 0) return
  const address = unbound[0]!.unboundMetrics!
  const host = splitHostPort(address)?.host
  // If the port is already 0, the host lacks the address.
  const step =
    host === undefined ? 'an address of that host, or to 0.0.0.0:0' : `${hostPort(host, 0)}, so that each proxy takes a free port`
  yield {
    kind: 'metrics-unserved',
    service,
    text: `A proxy of ${service} on ${nodesOf(unbound)} cannot listen on ${address}, so Prometheus lacks its metrics.`,
    advice: `Where its registration or proxy-defaults has envoy_prometheus_bind_addr, set that to ${step}. Prometheus finds the ports at /v1/isthmus/scrape-targets.`,
  }
}

function* ofKeys({ traffic: { service }, reports = [] }: ServiceRows, by: Authorizer): Generator<Found> {
  const failures = reports.flatMap(each => each.keyFailures ?? [])
  // Sort the worst failure of each provider last, so that it wins.
  failures.sort((a, b) => Number(b.hasKeys) - Number(a.hasKeys) || a.ageMs - b.ageMs)
  for (const { provider, ageMs, hasKeys } of new Map(failures.map(each => [each.provider, each])).values()) {
    const name = mayReadEntry(by, 'jwt-provider', provider) ? `the jwt-provider ${provider}` : 'a jwt-provider'
    yield {
      kind: 'keys-unavailable',
      severity: hasKeys ? 'warning' : 'critical',
      service,
      text: `A proxy of ${service} has failed to read the keys of ${name} for ${shortTime(ageMs)}, so it ${hasKeys ? 'accepts the last keys, even revoked ones' : 'refuses its tokens'}.`,
      advice: "Repair the provider's URI or file; the proxy's log has the error.",
    }
  }
}

function* ofReverseSessions(gateways: readonly ServiceRows[], { peerings }: TrafficScene): Generator<Found> {
  const reports = gateways.flatMap(each => each.reports ?? [])
  for (const { name: peer, state, ways, streamStatus } of reports.length > 0 ? peerings : []) {
    const isCalled = ways?.outgoing === 'reverse' && streamStatus.importedServices?.length
    const isCalling = ways?.incoming === 'reverse' && streamStatus.exportedServices?.length
    if (state !== 'ACTIVE' || !(isCalled || isCalling) || reports.some(each => each.reversePeers?.includes(peer) ?? true)) continue
    yield {
      kind: 'sessions-missing',
      severity: 'critical',
      peer,
      text: `Calls ${isCalled ? 'to' : 'from'} ${peer} need reverse sessions, but no mesh gateway has one.`,
      advice: isCalled
        ? "Ask its operator whether its mesh gateway runs. If so, that gateway's log says why it cannot connect."
        : 'The log of your mesh gateway says why it cannot connect.',
    }
  }
}

function* ofHost({ traffic: { service }, refusedHost, reports }: ServiceRows, { tables }: TrafficScene, by: Authorizer): Generator<Found> {
  if (reports?.some(each => each.appRefusesAll))
    return yield {
      kind: 'host-rejected',
      service,
      destination: service,
      text: `${service} has answered all of its last requests with 400, as an app does that refuses its Host header or demands a client certificate.`,
      advice:
        "The app's response names the cause. Set --host-header to a name that the app accepts, or let it accept this host without a certificate.",
    }
  if (refusedHost === undefined) return
  const share = shareAgain(service, tables, by)
  const how = share ? isthmus`share ${share} --host-header localhost` : `set ${hostHeaderMeta} in the Meta of its service-defaults.`
  yield {
    kind: 'host-rejected',
    service,
    destination: service,
    text: `${service} has answered all requests for the Host ${JSON.stringify(refusedHost.host)} with ${refusedHost.status}, as an app does that accepts only its own name.`,
    advice: advised`Allow that name in the app, or let its sidecar send another: ${how}`,
  }
}
