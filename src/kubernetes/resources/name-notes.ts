/** Warns about names in a resource that may be mistyped. The CLI makes the same checks through the HTTP API (cli/known-names.ts). */
import { nearName } from '../../lib/text/near-name.ts'
import type { ConfigEntry } from '../../mesh/config/config-entry.ts'
import { groupsNamedBy } from '../../mesh/sharing/group-expansion.ts'
import { keyOf, type CustomResource } from '../api/objects.ts'
import type { Scope } from '../controllers/work-queue.ts'
import { addressesOf } from '../endpoint-index.ts'
import { samenessGroupKind } from './kinds.ts'
import { isOperators, sourceMeta } from './status.ts'

/** Warns about the name of a Service whose pods have another mesh name. Only the operator's resources see other namespaces. */
function serviceNote(scope: Scope, resource: CustomResource, name: string): string | undefined {
  const { services, endpoints } = scope.cluster
  const keys = isOperators(scope, resource)
    ? [...services.items.values()].filter(each => each.metadata.name === name).map(keyOf)
    : [`${resource.metadata.namespace}/${name}`]
  const pods = keys
    .flatMap(endpoints.slicesOf)
    .flatMap(addressesOf)
    .flatMap(address => endpoints.podAt(address) ?? [])
  const names = [...new Set(pods.flatMap(pod => pod.names.map(each => each.service)))].sort()
  if (names.length === 0 || names.includes(name)) return undefined
  return `this has no effect on the Service ${name}, because its pods have the mesh name ${names.join(' or ')}; use that name`
}

/**
 * A service may be registered later, so an unknown service is noted only if its name resembles a known one. A missing peering is always
 * noted.
 */
export function nameNotes(scope: Scope, resource: CustomResource, services: readonly string[], peers: readonly string[]): string[] {
  const { tables } = scope.parts
  const isKnown = (name: string) =>
    name === '*' || tables.instances(name).value.length > 0 || tables.configEntry('service-resolver', name).value
  const ofServices = [...new Set(services)].flatMap(name => {
    const ofService = serviceNote(scope, resource, name)
    if (ofService) return ofService
    const near = isKnown(name) ? undefined : nearName(name, [...tables.services().value.keys()])
    return near && near !== name ? `no service ${name} is registered yet; did you mean ${near}?` : []
  })
  const missing = [...new Set(peers)].filter(peer => peer !== '*' && !tables.peering(peer).value)
  return [...ofServices, ...missing.map(peer => `there is no peering ${peer} yet`)]
}

export function entryNameNotes(scope: Scope, resource: CustomResource, entry: ConfigEntry): string[] {
  return [...unknownNameNotes(scope, resource, entry), ...groupsNamedBy(entry).flatMap(name => deletedGroupNote(scope, name) ?? [])]
}

/** A deleted resource has no status, so the resources that keep its group alive report that. */
function deletedGroupNote({ cluster, parts }: Scope, name: string): string | undefined {
  const source = parts.tables.configEntry('sameness-group', name).value?.meta?.[sourceMeta]
  if (source === undefined || cluster.resources.get(samenessGroupKind)!.items.has(source)) return undefined
  return `the SamenessGroup ${name} was deleted, but stays in effect until no entry or prepared query names it; remove it from this resource`
}

function unknownNameNotes(scope: Scope, resource: CustomResource, entry: ConfigEntry): string[] {
  if (entry.kind === 'service-intentions') {
    const local = entry.sources.flatMap(({ name, peer, partition, samenessGroup }) => (peer || partition || samenessGroup ? [] : name))
    return nameNotes(
      scope,
      resource,
      [entry.name, ...local],
      entry.sources.flatMap(each => each.peer || []),
    )
  }
  if (entry.kind === 'service-defaults' || entry.kind === 'service-router' || entry.kind === 'service-splitter')
    return [serviceNote(scope, resource, entry.name) ?? []].flat()
  if (entry.kind !== 'exported-services') return []
  const peers = entry.services.flatMap(({ consumers }) => consumers.flatMap(each => each.peer || []))
  return nameNotes(
    scope,
    resource,
    entry.services.map(each => each.name),
    peers,
  )
}
