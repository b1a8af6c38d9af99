/** Reports each drain, so that none is forgotten after its maintenance, and names it in the problems of a drained peer. */
import { advised } from '../../../lib/text/advice.ts'
import { allowsImported, type Authorizer } from '../../../mesh/acl/authorizer.ts'
import type { Problem } from '../../../mesh/diagnostics/traffic-summary.ts'
import { drainSubject, endDrainCommand } from '../../../mesh/routing/drain.ts'
import { lastResortOf } from '../../state/catalog/drains.ts'
import { ReadSet } from '../../state/catalog/tables/read-set.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import { drainableServices } from '../drain/effects.ts'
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

/** A peer's own drain is known only from the services that it still sends. */
function drainNote(peer: string, tables: Tables): string {
  const own = tables.drain(peer).value
  const stated = drainableServices(peer, tables).filter(name => lastResortOf(name, peer, tables, new ReadSet()) === 'drained')
  if (!own && stated.length === 0) return ''
  const services = own && !own.services ? undefined : [...new Set([...(own?.services ?? []), ...stated])]
  return ` A drain covers ${drainSubject({ peer, services })}.`
}
