/** Reports the discovery chains that callers get without the failover to the default sameness group, because it makes them too long. */
import type { Authorizer } from '../../../mesh/acl/authorizer.ts'
import { shorteningAdvice } from '../../state/catalog/entries/chain-lengths.ts'
import { namesWithoutDefaultFailover } from '../../state/catalog/entries/chains.ts'
import type { TrafficScene } from '../../mesh/traffic/traffic-rows.ts'
import type { Found } from './problems.ts'

export async function longChainProblems(
  { tables, datacenter }: Pick<TrafficScene, 'tables' | 'datacenter'>,
  by: Authorizer,
): Promise<Found[]> {
  const group = tables.defaultGroup().value
  if (group === undefined) return []
  const cause = `sameness-group/${group.name} makes its discovery chain too long`
  const names = await namesWithoutDefaultFailover(tables, datacenter)
  return names
    .filter(name => by.allows('service', 'read', name))
    .map(service => ({
      kind: 'failover-omitted',
      service,
      cause,
      text: `Calls to ${service} do not fail over to the default group, because ${cause}.`,
      advice: `To shorten it, ${shorteningAdvice}.`,
    }))
}
