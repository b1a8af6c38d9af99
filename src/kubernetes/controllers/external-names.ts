/**
 * Stores the Services of the type ExternalName, so that sidecars can resolve aliases of mesh hosts. The cluster's DNS cannot follow such an
 * alias.
 */
import { isSameRecord, putRecord } from '../../agent/state/catalog/commit.ts'
import { keys } from '../../agent/state/catalog/keys.ts'
import type { ExternalName } from '../../mesh/catalog/kubernetes.ts'
import { keyOf } from '../api/objects.ts'
import { partitionOfNamespace } from '../settings.ts'
import { WorkQueue, type Scope } from './work-queue.ts'

export function followExternalNames(scope: Scope): void {
  const { services } = scope.cluster
  const queue = new WorkQueue(scope, {
    name: 'ExternalNames',
    needs: [services],
    keys: () => [
      ...[...services.items.values()].filter(each => each.spec.externalName).map(keyOf),
      ...scope.parts.tables.externalNames().value.map(({ namespace, name }) => `${namespace}/${name}`),
    ],
    reconcile: key => reconcile(scope, key),
  })
  queue.follow(services, (service, former) =>
    (service?.spec.externalName ?? former?.spec.externalName) ? keyOf((service ?? former)!) : undefined,
  )
}

async function reconcile({ cluster: { services, settings }, parts: { tables, catalog } }: Scope, key: string): Promise<void> {
  const [namespace = '', name = ''] = key.split('/')
  const { type, externalName: target } = services.items.get(key)?.spec ?? {}
  const stored = tables.externalNames().value.find(each => each.namespace === namespace && each.name === name)
  const at = keys.externalName(namespace, name)
  if (type === 'ExternalName' && target && partitionOfNamespace(settings, namespace) === tables.partitionName) {
    const next: ExternalName = { namespace, name, domain: settings.clusterDomain, target }
    if (!isSameRecord(stored, next)) await catalog.change({ ops: [putRecord(at, next)] })
  } else if (stored) await catalog.change({ ops: [{ op: 'delete', key: at }] })
}
