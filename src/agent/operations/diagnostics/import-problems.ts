/** Reports imports whose calls would fail, also while nobody calls: the peer's app is down, or its share has ended or is about to. */
import { compareText } from '../../../lib/collections/order.ts'
import { advised, isthmus } from '../../../lib/text/advice.ts'
import { listed } from '../../../lib/text/listed.ts'
import type { Authorizer } from '../../../mesh/acl/authorizer.ts'
import { type GroupMember, membersOfGroup } from '../../../mesh/config/sameness-group.ts'
import { endAdvice, endText } from '../../../mesh/sharing/terms.ts'
import { type ImportRow, isShared } from '../../../wire/sharing/imports.ts'
import { isDownAtPeer } from '../../state/catalog/imports/down-at-peer.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import { mayReadImported } from '../../state/catalog/tables/visible-tables.ts'
import { importRows, importRowsOf } from '../../mesh/sharing/import-rows.ts'
import type { TrafficScene } from '../../mesh/traffic/traffic-rows.ts'
import type { Found } from './problems.ts'

const warnsMs = 7 * 86_400_000

export function* importProblems({ tables, peerings, nowMs }: TrafficScene): Generator<Found> {
  const peers = new Set(peerings.map(each => each.name))
  const allowed = importRows(tables).filter(row => row.Consent !== 'refused' && row.Peer !== '*')
  for (const [peer, rows] of Map.groupBy(allowed, row => row.Peer)) {
    if (!peers.has(peer))
      yield {
        kind: 'import-unshared',
        peer,
        text: `${peer} has imports, but there is no such peering.`,
        advice: advised`Establish it, or run: ${isthmus`unimport --peer ${peer}`}`,
      }
    // Shares that end together, such as the members of a clustered service, are one problem.
    for (const group of Map.groupBy(rows, row => `${row.Consent === 'listed'} ${row.Share} ${row.EndsAt}`).values())
      yield* ofTerms(group, nowMs)
  }
}

function* ofTerms(group: readonly ImportRow[], nowMs: number): Generator<Found> {
  const { Service, Peer: peer, Caller, Consent, Share, EndsAt } = group[0]!
  const names = listed(
    group.map(row => `${row.Service}@${peer} for ${row.Caller}`),
    5,
  )
  const about = { peer, destination: `${Service}@${peer}` }
  const remove = advised`, or remove the import: ${isthmus`unimport ${about.destination} --for ${Caller}`}`
  if (Share === 'active' && Date.parse(EndsAt) - nowMs < warnsMs)
    yield {
      ...about,
      kind: 'import-expiring',
      text: `${names}: the share expires at ${EndsAt}`,
      advice: `ask the operator of ${peer} to extend it`,
    }
  if (Share === 'none' && Consent === 'listed')
    yield {
      ...about,
      kind: 'import-unshared',
      text: `${names}: imported, but not shared`,
      advice: advised`ask the operator of ${peer} to share it${remove}`,
    }
  // If no import lists the service by name, the user cannot clear the warning by removing one, so it stops after a while.
  if ((Share === 'expired' || Share === 'withdrawn') && (Consent === 'listed' || nowMs - Date.parse(EndsAt) < warnsMs))
    yield {
      ...about,
      kind: 'import-unshared',
      text: `${names}: ${endText({ how: Share, at: EndsAt }, peer)}`,
      advice: advised`${endAdvice({ how: Share }, peer)}${Consent === 'listed' ? remove : ''}`,
    }
}

/** Reports the imported services that are down. Without an `imported-services` entry, every mesh service of a peer counts as imported. */
export function* downImports({ tables, peerings }: TrafficScene, by: Authorizer): Generator<Found> {
  if (!mayReadImported(by)) return
  for (const { name: peer } of peerings.filter(each => each.state === 'ACTIVE')) {
    const down = tables.importedNames(peer).value.flatMap(service => outageOf(service, peer, tables) ?? [])
    if (down.length === 0) continue
    const shared = importRowsOf(peer, tables).filter(row => row.Consent !== 'refused' && isShared(row))
    const rows = Map.groupBy(shared, row => row.Service)
    const advice = `Tell the operator of ${peer}; "isthmus status" there names the cause.`
    for (const { service, isOfMesh, ...problem } of down.sort((a, b) => compareText(a.service, b.service))) {
      const isListed = rows.get(service)?.some(row => row.Consent === 'listed')
      if (!isListed && runsInOtherMember(service, peer, tables)) continue
      if (rows.get(service)?.some(row => isOfMesh || isForCalls(row, tables)))
        yield { ...problem, kind: 'import-down', severity: 'critical', peer, destination: `${service}@${peer}`, advice }
    }
  }
}

/** True if the peer has no instance of the service, and another member of one of its sameness groups has. All members may export it. */
function runsInOtherMember(service: string, peer: string, tables: Tables): boolean {
  const runsIn = (member: GroupMember) => !member.partition && tables.instances(service, member.peer).value.length > 0
  const groups = tables.configEntries('sameness-group').value.map(each => membersOfGroup(each, tables.partitionName))
  return !runsIn({ peer }) && groups.some(members => members.some(each => each.peer === peer) && members.some(runsIn))
}

interface Outage extends Pick<Found, 'text' | 'cause'> {
  service: string
  /** True if the peer has ever sent an address for the service. */
  isOfMesh: boolean
}

function outageOf(service: string, peer: string, tables: Tables): Outage | undefined {
  const [instances, proxies] = [tables.instances(service, peer).value, tables.connectInstances(service, peer).value]
  if (proxies.length > 0 && !isDownAtPeer(instances, proxies)) return undefined
  const about = { service, isOfMesh: proxies.length > 0 || tables.importedName(service, peer).value?.lastProtocol !== undefined }
  const name = `${service}@${peer}`
  if (instances.length === 0) return { ...about, text: `${name} is down: ${peer} has no instance of it.` }
  if (proxies.length > 0) return { ...about, text: `${name} is down: 0 of ${instances.length} instances in ${peer} healthy.` }
  return { ...about, text: `${name} is shared, but ${peer} has no mesh gateway, or no sidecar of it.`, cause: 'no address' }
}

/** A service that never had an address may be exported only for discovery. True if an import shows that it is meant to be called. */
function isForCalls({ Service, Peer, Consent, Share }: ImportRow, tables: Tables): boolean {
  return Consent !== 'open' && (Share === 'active' || tables.instances(Service, Peer).value.length === 0)
}
