/** Reads the intentions and exports of a partition as input for access reports. */
import type { Authorizer } from '../../../mesh/acl/authorizer.ts'
import type { ExportedServices } from '../../../mesh/config/config-entry.ts'
import { isExportedToPeer, partitionConsumersIn } from '../../../mesh/routing/exported.ts'
import { namesLeadingTo } from '../../state/catalog/entries/chains.ts'
import { observedServices } from '../../state/catalog/observed-services.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import { isLocal, type AccessRules } from '../../../mesh/access/open-access.ts'
import type { Origin } from '../../../mesh/authorization/effective-access.ts'
import { storedEntries } from '../../mesh/sharing/sharing-view.ts'
import { PartnerAccess, routedEntries } from '../../../mesh/access/partner-access.ts'
import type { AccessParts } from './request.ts'
import { storedEntriesOf } from '../../state/catalog/entries/changed-tables.ts'

/** The result has only the intentions that `by` may read. A service counts as exported if an exported service routes to it. */
export function accessRules(tables: Tables, { acl, config }: Pick<AccessParts, 'acl' | 'config'>, by: Authorizer): AccessRules {
  const exports = tables.configEntry('exported-services', tables.partitionName).value
  const mayRead = (name: string) => by.allows('intention', 'read', name)
  const entries = routedEntries(storedEntries(tables), storedEntriesOf(tables, config.datacenter))
  return {
    access: new PartnerAccess(entries, { defaultAction: acl.defaultIntentionPolicy }),
    mayRead,
    get intentions() {
      return tables.enforcedIntentions().value.filter(each => mayRead(each.name))
    },
    get observed() {
      return new Map([...observedServices(tables).namespaces].filter(([name]) => mayRead(name)))
    },
    isExported: (service, to) =>
      service === '*'
        ? exportsOf(exports).some(each => isSameOrigin(each.to, to))
        : namesLeadingTo(tables, service).value.some(name => isExportedBy(exports, name, to)),
  }
}

export function exportsOf(entry: ExportedServices | undefined): { service: string; to: Origin }[] {
  const all = entry?.services.flatMap(({ name, consumers }) =>
    consumers.map(({ peer, partition }) => ({ service: name, to: { peer, partition } })),
  )
  return all?.filter(each => !isLocal(each.to)) ?? []
}

function isExportedBy(entry: ExportedServices | undefined, service: string, { peer, partition = '' }: Origin): boolean {
  return peer ? isExportedToPeer(entry, service, peer) : partitionConsumersIn(entry, service).includes(partition)
}

function isSameOrigin(one: Origin, other: Origin): boolean {
  return one.peer ? one.peer === other.peer : !other.peer && one.partition === other.partition
}
