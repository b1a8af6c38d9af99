/** Reads the intentions and exports of a partition as input for access reports. The result does not follow later changes. */
import type { Authorizer } from '../../../mesh/acl/authorizer.ts'
import { isLocal, type AccessRules, type Origin } from '../../../mesh/validation/open-access.ts'
import type { ExportedServices } from '../../../mesh/config/config-entry.ts'
import { isExportedToPeer, partitionConsumersIn } from '../../../mesh/routing/exported.ts'
import { namesLeadingTo } from '../../catalog/chains.ts'
import { observedServices } from '../../catalog/observed-services.ts'
import type { Tables } from '../../catalog/tables.ts'
import type { AgentParts } from '../parts.ts'

/** The result has only the intentions that `by` may read. A service counts as exported if an exported service routes to it. */
export function accessRules(tables: Tables, acl: Pick<AgentParts['acl'], 'defaultIntentionPolicy'>, by: Authorizer): AccessRules {
  const exports = tables.configEntry('exported-services', tables.partitionName).value
  return {
    intentions: tables.configEntries('service-intentions').value.filter(each => by.allows('intention', 'read', each.name)),
    allowsByDefault: acl.defaultIntentionPolicy === 'allow',
    observed: new Map([...observedServices(tables).namespaces].filter(([name]) => by.allows('intention', 'read', name))),
    isExported: (service, to) =>
      service === '*'
        ? exportsOf(exports).some(each => isSameOrigin(each.to, to))
        : namesLeadingTo(tables, service).value.some(name => isExportedBy(exports, name, to)),
    nowMs: Date.now(),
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
