/**
 * Reports settings for transparent proxying that have no effect: config entries from before format 5, which apply only after they
 * are written again, and `DialedDirectly` for an instance whose address is unverified.
 */
import { advised, isthmus } from '../../../lib/text/advice.ts'
import type { Authorizer } from '../../../mesh/acl/authorizer.ts'
import { mayReadEntry } from '../../../mesh/acl/entry-permissions.ts'
import { configEntryName } from '../../../mesh/validation/config-entry-check.ts'
import { lanAddress } from '../../../mesh/catalog/service.ts'
import { hasVerifiedAddress, isDialedDirectly, isDormant } from '../../../mesh/plan/transparent.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import type { Found } from './problems.ts'

export function* dormantProblems(tables: Tables, by: Authorizer): Generator<Found> {
  yield* unverifiedAddresses(tables, by)
  for (const entry of tables.configEntries().value.filter(isDormant)) {
    const name = configEntryName(entry)
    if (!mayReadEntry(by, entry.kind, name)) continue
    yield {
      kind: 'entry-dormant',
      severity: 'warning',
      text: `The settings for transparent proxying in ${entry.kind}/${name} have no effect, because they were stored before data format 5.`,
      advice: advised`Review them, then apply them: ${isthmus`config read --kind ${entry.kind} --name ${name}`} | ${isthmus`config write -`}`,
    }
  }
}

function* unverifiedAddresses(tables: Tables, by: Authorizer): Generator<Found> {
  const isGlobal = isDialedDirectly(tables.configEntry('proxy-defaults', 'global').value)
  const direct = tables.configEntries('service-defaults').value.filter(isDialedDirectly)
  for (const service of isGlobal ? tables.services().value.keys() : direct.map(each => each.name)) {
    const instance = tables.connectInstances(service).value.find(each => !hasVerifiedAddress(each))
    if (!instance || !by.allows('service', 'read', service) || !by.allows('node', 'read', instance.node.node)) continue
    yield {
      kind: 'entry-dormant',
      service,
      text: `DialedDirectly has no effect for ${service} at ${lanAddress(instance).address}: it was registered from another address, without node:write.`,
      advice: `Register it from that address, or with node:write for ${instance.node.node}.`,
    }
  }
}
