/** Reports what would keep one host of `isthmus up` from taking over for another. Calls pass as long as both run, so nothing else shows it. */
import { hostPort, noAddress } from '../../../lib/net/address.ts'
import { listed } from '../../../lib/text/listed.ts'
import type { Authorizer } from '../../../mesh/acl/authorizer.ts'
import { wanAddress } from '../../../mesh/catalog/service.ts'
import { hostService, isHostOfUp, isManaged } from '../../../mesh/catalog/single-host.ts'
import { type PeerCondition, shortTime } from '../../../mesh/diagnostics/traffic-summary.ts'
import { historyLimits } from '../../../wire/proxies/traffic-report.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import { isUnusedApp } from '../../mesh/traffic/registered-proxies.ts'
import type { TrafficRows, TrafficScene } from '../../mesh/traffic/traffic-rows.ts'
import { type Found, nodesOf } from './problems.ts'

/** A partner needs up to this time to learn of a gateway that has started, and to end its ejection. */
const noticeMs = 45_000

export function* takeoverProblems(rows: TrafficRows, { tables }: TrafficScene, by: Authorizer): Generator<Found> {
  if (!by.allowsAll('service', 'read') || !by.allowsAll('node', 'read')) return
  const hosts = tables.gateways().value.flatMap(({ node }) => (isHostOfUp(node.meta) ? node : []))
  if (hosts.length > 1) yield* [...ofApps(rows, hosts, tables), ...ofAddresses(rows, tables)]
}

function* ofApps({ services }: TrafficRows, hosts: readonly { node: string }[], tables: Tables): Generator<Found> {
  const single = services.flatMap(({ traffic: { service } }) => {
    const [only, ...others] = service === hostService ? [] : tables.connectInstances(service).value
    return only && others.length === 0 && isManaged(only.service) && !isUnusedApp(only, tables) ? { service, node: only.node.node } : []
  })
  for (const [node, apps] of Map.groupBy(single, each => each.node)) {
    const names = apps.map(each => each.service).sort()
    yield {
      kind: 'app-on-one-host',
      text: `Only the host ${node} has ${listed(names, 5)}, so calls fail while that host is off.`,
      advice: `Repeat "share --app" on ${nodesOf(hosts.filter(each => each.node !== node))}, or add the app to the file that is applied there.`,
    }
  }
}

/** An idle partner needs only one address, so a gateway without connections is reported only if some partner must have dialled it. */
function* ofAddresses({ services, peers }: TrafficRows, tables: Tables): Generator<Found> {
  const reports = services.flatMap(each => (each.traffic.kind === 'mesh-gateway' ? (each.reports ?? []) : []))
  const withSessions = new Set(reports.flatMap(each => each.reversePeers ?? []))
  const dialling = peers.filter(({ peer, state }) => {
    const stored = tables.peering(peer).value
    // Guests dial one name, and Consul's proxies may stay with one gateway. Neither states a version.
    return state === 'ACTIVE' && stored?.peerVersion !== undefined && !stored.peerId
  })
  for (const gateway of tables.gateways().value) {
    const [{ node, meta }, { address, port }] = [gateway.node, wanAddress(gateway)]
    const times = reports.flatMap(each => (each.node === node ? (each.unreachedMs ?? 0) : []))
    const unreachedMs = times.length === 0 ? 0 : Math.min(...times)
    if (!isHostOfUp(meta) || address === noAddress || unreachedMs < noticeMs) continue
    if (!dialling.some(each => withSessions.has(each.peer) || hasCalledWithin(each, unreachedMs - noticeMs))) continue
    yield {
      kind: 'address-unreached',
      text: `No partner has arrived at ${hostPort(address, port)} in the ${shortTime(unreachedMs)} since the gateway on ${node} started, so that host cannot take over.`,
      advice: `Check that this address leads to ${node}, and that your firewall and those of your partners allow it.`,
    }
  }
}

/** A calling proxy connects to every gateway. The newest point is left out, because a gateway's report may be older than its calls. */
function hasCalledWithin({ history }: PeerCondition, ms: number): boolean {
  const points = Math.floor(ms / historyLimits.stepMs) - 1
  return points > 1 && history?.calls.slice(-points, -1).some(rate => rate > 0) === true
}
