/** Reports each drain, so that none is forgotten after its maintenance, and names it in the problems of a drained peer. */
import { advised } from '../../../lib/text/advice.ts'
import { listed } from '../../../lib/text/listed.ts'
import { allowsImported, type Authorizer } from '../../../mesh/acl/authorizer.ts'
import type { Problem } from '../../../mesh/diagnostics/traffic-summary.ts'
import { drainSubject, endDrainCommand } from '../../../mesh/routing/drain.ts'
import { lastResortOf } from '../../state/catalog/drains.ts'
import { ReadSet } from '../../state/catalog/tables/read-set.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import type { Found } from './problems.ts'

export function* drainProblems(tables: Tables, by: Authorizer): Generator<Found> {
  for (const { peer, since, services: all } of tables.drains().value) {
    const services = all?.filter(name => by.allows('service', 'read', name))
    if (services?.length === 0 || (peer !== '' && !by.allows('peering', 'read'))) continue
    yield {
      kind: 'drained',
      peer,
      text: `Since ${since.replace(/\.\d+/, '')}, a drain moves calls away from ${drainSubject({ peer, services })}, unless they have no other target.`,
      advice: advised`After the maintenance: ${endDrainCommand({ peer, services })}`,
    }
  }
}

/** The severity stays, because the calls that have no other target still need the peer. */
export function mentionDrains(problems: readonly Problem[], tables: Tables, by: Authorizer): Problem[] {
  const notes = new Map<string, string>()
  const seesDrains = by.allows('peering', 'read') && allowsImported(by, 'service')
  return problems.map(each => {
    if (!seesDrains || each.peer === '' || each.kind === 'drained' || each.kind === 'upstream-failover') return each
    return { ...each, text: each.text + notes.getOrInsertComputed(each.peer, peer => drainNote(peer, tables)) }
  })
}

/** A peer states its own drain with a service's addresses. While it sends none, the state of the last ones applies. */
function drainNote(peer: string, tables: Tables): string {
  const own = tables.drain(peer).value
  if (own) return ` A drain covers ${drainSubject(own)}.`
  const isDrained = (name: string) =>
    tables.connectInstances(name, peer).value.length > 0
      ? lastResortOf(name, peer, tables, new ReadSet()) === 'drained'
      : tables.importedName(name, peer).value?.wasDrained
  const services = tables.importedNames(peer).value.filter(isDrained).sort()
  return services.length === 0 ? '' : ` By its last report, ${peer} has drained ${listed(services)}.`
}
