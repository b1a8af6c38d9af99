/** Reports imports whose calls would fail, also while nobody calls: the peer's app is down, or its share has ended or is about to. */
import { groupBy } from '../../lib/collections/group-by.ts'
import { listed } from '../../lib/text/listed.ts'
import { shellWord } from '../../lib/text/shell-word.ts'
import type { Authorizer } from '../../mesh/acl/authorizer.ts'
import { servedElsewhereMeta } from '../../mesh/routing/exported.ts'
import { endAdvice, endText } from '../../mesh/sharing/terms.ts'
import type { ImportRow } from '../../wire/imports.ts'
import { servingInstances } from '../catalog/liveness-check.ts'
import type { Tables } from '../catalog/tables/tables.ts'
import { mayReadImported } from '../catalog/tables/visible-tables.ts'
import { importRows } from '../sharing/import-rows.ts'
import type { TrafficScene } from '../traffic/traffic-rows.ts'
import type { Found } from './problems.ts'

const warnsMs = 7 * 86_400_000

export function* importProblems({ tables, peerings, nowMs }: TrafficScene, by: Authorizer): Generator<Found> {
  const states = new Map(peerings.map(each => [each.name, each.state]))
  const allowed = importRows(tables).filter(row => row.Consent !== 'refused' && row.Peer !== '*')
  for (const [peer, rows] of groupBy(allowed, row => row.Peer)) {
    if (!states.has(peer))
      yield {
        kind: 'import-unshared',
        peer,
        text: `${peer} has imports, but there is no such peering.`,
        advice: `Establish it, or run: isthmus unimport --peer ${shellWord(peer)}`,
      }
    // Shares that end together, such as the members of a clustered service, are one problem.
    for (const group of groupBy(rows, row => `${row.Consent === 'listed'} ${row.Share} ${row.EndsAt}`).values())
      yield* ofTerms(group, nowMs)
    const shared = rows.filter(row => row.Share === 'active' || row.Share === 'unknown')
    if (states.get(peer) === 'ACTIVE' && mayReadImported(by))
      for (const [service, own] of groupBy(shared, row => row.Service)) yield* ofHealth(service, own, tables)
  }
}

function* ofTerms(group: readonly ImportRow[], nowMs: number): Generator<Found> {
  const { Service, Peer: peer, Caller, Consent, Share, EndsAt } = group[0]!
  const names = listed(
    group.map(row => `${row.Service}@${peer} for ${row.Caller}`),
    5,
  )
  const about = { peer, destination: `${Service}@${peer}` }
  const remove = `, or remove the import: isthmus unimport ${shellWord(about.destination)} --for ${shellWord(Caller)}`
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
      advice: `ask the operator of ${peer} to share it${remove}`,
    }
  // If no import lists the service by name, the user cannot clear the warning by removing one, so it stops after a while.
  if ((Share === 'expired' || Share === 'withdrawn') && (Consent === 'listed' || nowMs - Date.parse(EndsAt) < warnsMs))
    yield {
      ...about,
      kind: 'import-unshared',
      text: `${names}: ${endText({ how: Share, at: EndsAt }, peer)}`,
      advice: endAdvice({ how: Share }, peer) + (Consent === 'listed' ? remove : ''),
    }
}

function* ofHealth(service: string, rows: readonly ImportRow[], tables: Tables): Generator<Found> {
  const peer = rows[0]!.Peer
  const [instances, proxies] = [tables.instances(service, peer).value, tables.connectInstances(service, peer).value]
  const destination = `${service}@${peer}`
  const advice = `Tell the operator of ${peer}; "isthmus status" there names the cause.`
  const down = { kind: 'import-down', severity: 'critical', peer, destination, advice } as const
  // A service without a proxy may be exported only for discovery.
  if (proxies.length === 0) {
    if (rows.some(row => row.Consent === 'listed' && row.Share === 'active') && !service.endsWith('*'))
      yield { ...down, text: `${destination} is shared, but ${peer} has no mesh gateway, or no sidecar of it.`, cause: 'no address' }
  } else if (
    instances.length > 0 &&
    servingInstances(instances).healthy === 0 &&
    !proxies.some(each => each.service.meta?.[servedElsewhereMeta])
  )
    yield { ...down, text: `${destination} is down: 0 of ${instances.length} instances in ${peer} healthy.` }
}
