/**
 * Writes config entries from custom resources. A namespace configures only the services that it owns. An invalid resource keeps its last valid entry, and
 * an entry is deleted only when complete lists show that its resource is gone.
 */
import { currentActor } from '../../agent/audit/actor.ts'
import { MeshError } from '../../lib/errors.ts'
import { configEntryName, normaliseConfigEntry } from '../../mesh/config/config-entry-check.ts'
import { Mesh, type ConfigEntryKind } from '../../mesh/config/config-entry.ts'
import { entryNotes } from '../../mesh/config/entry-notes.ts'
import { omittedRestrictions } from '../../mesh/config/restrictions.ts'
import type { IntentionSource } from '../../mesh/config/intention-entry.ts'
import { deniedIfExpired, expiryOf, hasExpired, isCaller } from '../../mesh/config/shares.ts'
import { defaultPartition } from '../../mesh/partition-name.ts'
import { nameKey } from '../../mesh/service-name.ts'
import { keyOf, type CustomResource } from '../api/objects.ts'
import { resourceKinds } from '../resources/kinds.ts'
import { entryName, entryOf } from '../resources/specs.ts'
import { asResource, isOperators, operatorsOnly, report, resourcesOf, sourceMeta, specChange } from '../resources/status.ts'
import { WorkQueue, type Scope } from './work-queue.ts'

const kinds = resourceKinds.filter(each => each.entry)
/** A token would otherwise name the server's pod, which peers cannot reach. */
const throughGateways = { peerThroughMeshGateways: true }

export function followConfigEntries(scope: Scope): void {
  const { resources, configMaps, namespaces } = scope.cluster
  const mirrors = kinds.map(kind => resources.get(kind)!)
  const queue = new WorkQueue(scope, {
    name: 'config entries',
    needs: [...mirrors, configMaps, namespaces],
    reconcile: () => reconcile(scope),
  })
  // Each write starts another pass, which resolves dependencies between entries.
  queue.follow(configMaps).follow(namespaces).followTopics('config')
  for (const mirror of mirrors) queue.follow(mirror, specChange)
  // A revocation through the API would be undone at once. While Kubernetes is unavailable, it is the only way.
  scope.parts.configEntries.beforeChange = ({ kind, meta }) => {
    const [namespace, name] = meta?.[sourceMeta]?.split('/') ?? []
    const plural = kinds.find(each => each.entry === kind)?.plural
    if (name && plural && currentActor()?.from !== undefined && mirrors.every(each => each.isCurrent))
      throw new MeshError('conflict', `Kubernetes manages this ${kind} entry; run: kubectl edit ${plural} ${name} -n ${namespace}`)
  }
}

async function reconcile(scope: Scope): Promise<void> {
  const { tables, configEntries } = scope.parts
  const retried: unknown[] = []
  for (const resourceKind of kinds) {
    const kind = resourceKind.entry!
    const holders = new Map<string, string>()
    const failed = new Set<string>()
    for (const resource of resourcesOf(scope, resourceKind)) {
      const errors = await report(scope, resourceKind, resource, apply(scope, kind, resource, holders))
      if (errors.length > 0) failed.add(keyOf(resource))
      retried.push(...errors.filter(each => !(each instanceof MeshError && ['invalid', 'permission-denied'].includes(each.code))))
    }
    for (const entry of tables.configEntries(kind).value) {
      const [name, source] = [configEntryName(entry), entry.meta?.[sourceMeta]]
      if (source === undefined || holders.has(nameKey(name)) || (failed.has(source) && !hasLostName(scope, source, name))) continue
      if (kind === 'mesh' && hasGateway(scope)) await asResource(source, 'config delete', () => writeDefaultMesh(scope))
      else
        await asResource(source, 'config delete', () => configEntries.delete(kind, name, entry.modifyIndex)).catch((error: unknown) =>
          retried.push(error),
        )
    }
  }
  if (hasGateway(scope) && !tables.configEntry('mesh', 'mesh').value) await writeDefaultMesh(scope)
  if (retried.length > 0) throw retried[0]
}

/** `holders`: for each name, the resource that has precedence. */
async function apply(scope: Scope, kind: ConfigEntryKind, resource: CustomResource, holders: Map<string, string>): Promise<string[]> {
  const { cluster, parts } = scope
  const { tables, configEntries } = parts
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
  const stored = tables.configEntry(kind, name).value
  if (isTenants && stored && stored.meta?.[sourceMeta] === undefined)
    throw new MeshError('invalid', `the entry was written outside Kubernetes; run: isthmus config delete --kind ${kind} --name ${name}`)
  // An invalid resource must not keep the entry of another one alive, unless it is the operator's.
  if (!isTenants || stored?.meta?.[sourceMeta]?.startsWith(`${namespace}/`)) holders.set(nameKey(name), source)
  const defined = entryOf(kind, resource, tables.partitionName)
  if (!defined) {
    holders.set(nameKey(name), source)
    if (stored) await asResource(source, 'config delete', () => configEntries.delete(kind, name, stored.modifyIndex))
    return []
  }
  const entry = { ...defined, meta: { 'external-source': 'kubernetes', [sourceMeta]: source } }
  if (isTenants && entry.kind === 'service-defaults' && entry.destination) throw operatorsOnly(scope, 'a resource with spec.destination')
  if (entry.kind === 'service-intentions') {
    const expired = stored?.kind === 'service-intentions' ? stored.sources.filter(hasExpired) : []
    // A recorded expiry stands, even if the clock was set back.
    const isRecorded = ({ name: caller, peer = '', expiresAt }: IntentionSource) =>
      expired.some(each => isCaller(each, { name: caller, peer }) && expiryOf(each) === expiresAt)
    entry.sources = entry.sources.map(each => deniedIfExpired(each, isRecorded(each) ? Infinity : Date.now()))
  }
  if (entry.kind === 'mesh' && hasGateway(scope)) entry.peering ??= throughGateways
  const [omitted] = stored?.meta?.[sourceMeta] ? [] : omittedRestrictions(stored, normaliseConfigEntry(entry, tables.partitionName))
  if (omitted)
    throw new MeshError(
      'invalid',
      `this would remove ${omitted[0]}, set outside Kubernetes; add that field to the resource, with an empty value to remove it`,
    )
  const write = () => configEntries.write(entry, stored?.modifyIndex ?? 0, { isComplete: true })
  if (configEntries.compare(entry) !== 'same' && !(await asResource(source, 'config write', write)))
    throw new MeshError('conflict', 'the entry was changed at the same time; retrying')
  holders.set(nameKey(name), source)
  return entryNotes(entry)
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
