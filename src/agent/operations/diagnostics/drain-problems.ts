/** Reports each drain, so that none is forgotten after its maintenance. */
import { advised } from '../../../lib/text/advice.ts'
import type { Authorizer } from '../../../mesh/acl/authorizer.ts'
import { drainSubject, endDrainCommand } from '../../../mesh/routing/drain.ts'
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
