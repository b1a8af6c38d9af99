/**
 * Writes config entries from custom resources. A namespace may configure only the services that it owns. If a resource becomes invalid, its
 * last valid entry stays. An entry is deleted only when complete lists from the API server show that its resource is gone. `isthmus share`
 * and `isthmus import` also write some kinds of entry. In those, a resource owns only its own items, not the whole entry (entry-parts.ts).
 */
import { asWritten } from '../../mesh/sharing/group-expansion.ts'
import { plainText } from '../../lib/text/advice.ts'
import { currentActor, refineActor } from '../../agent/lib/actor.ts'
import { warningsForWrite } from '../../agent/apis/http/endpoints/config/write-warnings.ts'
import { MeshError, messageOf } from '../../lib/errors.ts'
import { configEntryName, normaliseConfigEntry } from '../../mesh/validation/config-entry-check.ts'
import { Mesh, type ConfigEntry, type ConfigEntryKind } from '../../mesh/config/config-entry.ts'
import { hasItems, isItemKind, itemsOf, type ItemEntry, type ItemKind } from '../../mesh/sharing/entry-items.ts'
import { omittedRestrictions } from '../../mesh/validation/restrictions.ts'
import { defaultPartition } from '../../mesh/names/partition-name.ts'
import { nameKey } from '../../mesh/names/service-name.ts'
import { keyOf, type CustomResource } from '../api/objects.ts'
import { entryKinds, sharingKinds, type ResourceKind } from '../resources/kinds.ts'
import { entryNameNotes } from '../resources/name-notes.ts'
import { entryName, entryOf } from '../resources/specs.ts'
import { anyAudienceMeta } from '../../mesh/config/jwt-provider.ts'
import { isOperators, notesSource, operatorsOnly, report, resourcesOf, sourceMeta, specChange } from '../resources/status.ts'
import { Enforcement, type ResourceScope } from './enforcement.ts'
import { EntryParts, refuseUndone, resourceMeta, withExpiry, type Plan } from './entry-parts.ts'
import { refuseSuspendedMembers } from './peer-rules.ts'
import { applySharing } from './sharing.ts'
import { WorkQueue, type Scope } from './work-queue.ts'
import { writeEntries } from './access-events.ts'

const kinds = [...entryKinds, ...sharingKinds]
/** Without this setting, a peering token would contain the address of the server's pod, which peers cannot reach. */
const throughGateways = { peerThroughMeshGateways: true }

/**
 * Maps the name of each config entry to the resource that defines it. If several resources name one entry, the one with precedence holds
 * it.
 */
type Holders = Map<string, string>

export function followConfigEntries(scope: Scope): void {
  const { resources, configMaps, namespaces } = scope.cluster
  const mirrors = kinds.map(kind => resources.get(kind)!)
  const enforcement = new Enforcement(scope, () => queue.add())
  const queue: WorkQueue = new WorkQueue(scope, {
    name: 'config entries',
    needs: [...mirrors, configMaps, namespaces],
    reconcile: () => reconcile({ ...scope, enforcement }),
  })
  // Every write of a config entry starts another pass, so an entry that depends on another is retried once that one exists.
  queue.follow(configMaps).follow(namespaces).followTopics('config', 'suspension', 'history', 'peering')
  for (const mirror of mirrors) queue.follow(mirror, specChange)
  scope.parts.configEntries.changesForGroup = group => new EntryParts({ ...scope, enforcement }, kinds).changesForGroup(group)
  // Refuse changes through the HTTP API to entries that resources define, because the controller would undo them at once, or report a
  // conflict. Allow such changes while Kubernetes is unavailable, because the HTTP API is then the only way to revoke access.
  scope.parts.configEntries.beforeChange = (current, next, overridden) => {
    if (currentActor()?.from === undefined) return
    try {
      refuseManaged(current, next, overridden)
    } catch (error) {
      if (mirrors.every(each => each.isCurrent)) throw error
      refineActor({ undoneBy: messageOf(error) })
    }
  }
}

function refuseManaged(current: ConfigEntry, next: ConfigEntry | undefined, overridden: readonly string[]): void {
  if (hasItems(current)) return refuseUndone(current, next as ItemEntry | undefined, overridden)
  const [namespace, name] = current.meta?.[sourceMeta]?.split('/') ?? []
  const plural = entryKinds.find(each => each.entry === current.kind)?.plural
  if (name && plural)
    throw new MeshError('conflict', `Kubernetes manages this ${current.kind} entry; run: kubectl edit ${plural} ${name} -n ${namespace}`)
}

async function reconcile(scope: ResourceScope): Promise<void> {
  const entryParts = new EntryParts(scope, kinds)
  const retried: unknown[] = []
  for (const kind of kinds) {
    const holders: Holders = new Map()
    const failed = new Set<string>()
    for (const resource of resourcesOf(scope, kind)) {
      const applied = kind.entry ? apply(scope, entryParts, kind, resource, holders) : applySharing(scope, entryParts, kind, resource)
      const errors = await report(scope, kind, resource, applied)
      if (errors.length > 0) failed.add(keyOf(resource))
      retried.push(
        ...errors.filter(each => !(each instanceof MeshError && ['invalid', 'bad-request', 'permission-denied'].includes(each.code))),
      )
    }
    if (kind.entry && !isItemKind(kind.entry)) retried.push(...(await collect(scope, kind.entry, holders, failed)))
  }
  retried.push(...(await entryParts.collect()))
  if (hasGateway(scope) && !scope.parts.tables.configEntry('mesh', 'mesh').value) await writeDefaultMesh(scope)
  if (retried.length > 0) throw retried[0]
}

/** Deletes the entries whose resource is gone. Returns the errors. */
async function collect(scope: ResourceScope, kind: ConfigEntryKind, holders: Holders, failed: ReadonlySet<string>): Promise<unknown[]> {
  const { tables, configEntries } = scope.parts
  const errors: unknown[] = []
  for (const entry of tables.configEntries(kind).value) {
    const [name, source] = [configEntryName(entry), entry.meta?.[sourceMeta]]
    if (source === undefined || holders.has(nameKey(name)) || (failed.has(source) && !hasLostName(scope, source, name))) continue
    const remove = () =>
      kind === 'mesh' && hasGateway(scope) ? writeDefaultMesh(scope) : configEntries.delete(kind, name, entry.modifyIndex)
    await writeEntries(
      scope,
      entryKinds.find(each => each.entry === kind)!,
      source,
      'config delete',
      remove,
    ).catch((error: unknown) => errors.push(error))
  }
  return errors
}

async function apply(
  scope: ResourceScope,
  entryParts: EntryParts,
  resourceKind: ResourceKind,
  resource: CustomResource,
  holders: Holders,
): Promise<string[]> {
  const kind = resourceKind.entry!
  const name = entryName(kind, resource, scope.parts.tables.partitionName)
  let entry: ConfigEntry | undefined
  const defined = async () => (entry = await define(scope, kind, resource, holders))
  const hold = () => holders.set(nameKey(name), keyOf(resource))
  const notes: string[] = []
  if (isItemKind(kind))
    notes.push(...(await entryParts.apply(resourceKind, resource, async () => planOf(scope, kind, name, await defined()), hold)))
  else await writeWhole(scope, resourceKind, (await defined())!, keyOf(resource))
  hold()
  if (!entry) return notes
  return [...warningsForWrite({ entry }, notesSource(scope)).map(plainText), ...entryNameNotes(scope, resource, entry), ...notes]
}

/** Returns the resource's config entry, or undefined for intentions without sources. Throws if the resource may not define that entry. */
async function define(scope: Scope, kind: ConfigEntryKind, resource: CustomResource, holders: Holders): Promise<ConfigEntry | undefined> {
  const { cluster, parts } = scope
  const { tables } = parts
  const [source, namespace, isTenants] = [keyOf(resource), resource.metadata.namespace!, !isOperators(scope, resource)]
  const name = entryName(kind, resource, tables.partitionName)
  if (name === '' && kind === 'service-intentions')
    throw new MeshError('invalid', 'set spec.destination.name to the name of the called service')
  if (isTenants) {
    if (!kind.startsWith('service-') || name === '*') throw operatorsOnly(scope, 'this resource')
    await cluster.meshNamespace(namespace)
    await cluster.names.claim(name, namespace)
  }
  const holder = holders.get(nameKey(name))
  if (holder !== undefined) throw new MeshError('invalid', `${holder} already defines ${kind} ${name}; merge the two resources`)
  const stored = asWritten(tables.configEntry(kind, name).value)
  if (isTenants && stored && !hasItems(stored) && stored.meta?.[sourceMeta] === undefined)
    throw new MeshError('invalid', `the entry was written outside Kubernetes; run: isthmus config delete --kind ${kind} --name ${name}`)
  // Record the resource as the entry's holder before validating it, so that an invalid edit does not delete the stored entry. A resource
  // outside the servers' namespace gets this protection only for an entry that its own namespace wrote.
  if (!isTenants || stored?.meta?.[sourceMeta]?.startsWith(`${namespace}/`)) holders.set(nameKey(name), source)
  const defined = entryOf(kind, resource, tables.partitionName)
  if (!defined) return undefined
  const anyAudience = kind === 'jwt-provider' && resource.metadata.annotations?.[anyAudienceMeta]
  const entry = { ...defined, meta: { ...resourceMeta(source), ...(anyAudience && { [anyAudienceMeta]: anyAudience }) } }
  if (isTenants && entry.kind === 'service-defaults' && entry.destination) throw operatorsOnly(scope, 'a resource with spec.destination')
  if (entry.kind === 'sameness-group') refuseSuspendedMembers(scope, entry)
  if (entry.kind === 'mesh' && hasGateway(scope)) entry.peering ??= throughGateways
  // A resource that replaces an entry written outside Kubernetes must not silently drop that entry's restrictions. Intentions and imports
  // are exempt, because a resource does not replace the sources and exceptions that commands wrote.
  const isReplaced = stored?.meta?.[sourceMeta] === undefined && kind !== 'service-intentions' && kind !== 'imported-services'
  // Nor does it replace the Meta that commands wrote.
  const [omitted] = isReplaced
    ? omittedRestrictions(stored, normaliseConfigEntry({ ...entry, meta: stored?.meta }, tables.partitionName))
    : []
  if (omitted)
    throw new MeshError(
      'invalid',
      `this would remove ${omitted[0]}, set outside Kubernetes; add that field to the resource, with an empty value to remove it`,
    )
  return entry
}

function planOf(scope: Scope, kind: ItemKind, name: string, defined: ConfigEntry | undefined): Plan {
  const entry = defined && (scope.parts.configEntries.validated(defined) as ItemEntry)
  return ({ view }) => {
    const items = itemsOf(entry).map(item =>
      item.type === 'source' ? Object.assign(item, { source: withExpiry(item.source, view.intentions(name)) }) : item,
    )
    return { parts: [{ kind, name, items, isWhole: true }] }
  }
}

async function writeWhole(scope: ResourceScope, kind: ResourceKind, entry: ConfigEntry, source: string): Promise<void> {
  const { tables, configEntries } = scope.parts
  const stored = tables.configEntry(entry.kind, configEntryName(entry)).value
  const write = () => configEntries.write(entry, stored?.modifyIndex ?? 0, { isComplete: true })
  if (configEntries.compare(entry) !== 'same' && !(await writeEntries(scope, kind, source, 'config write', write)))
    throw new MeshError('conflict', 'the entry was changed at the same time; retrying')
}

function hasLostName({ cluster }: Scope, source: string, name: string): boolean {
  const namespace = source.split('/')[0]!
  return namespace !== cluster.settings.namespace && cluster.names.belongsToAnother(name, namespace)
}

function hasGateway({ cluster, parts }: Scope): boolean {
  return cluster.settings.meshGateway && parts.tables.partitionName === defaultPartition
}

function writeDefaultMesh({ parts }: Scope): Promise<boolean> {
  return parts.configEntries.write(Mesh.parse({ kind: 'mesh', peering: throughGateways, peerLimits: [] }))
}
