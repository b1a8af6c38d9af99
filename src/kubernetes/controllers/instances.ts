/** Keeps the stored record and the health check of each pod up to date. A change of readiness updates only that pod's check. */
import type { KnownCause } from '../../mesh/catalog/check-cause.ts'
import { isSameRecord, putRecord } from '../../agent/state/catalog/commit.ts'
import { keys } from '../../agent/state/catalog/keys.ts'
import { anyPort, podCheck, podNetworkOf, type PodName, type PodRanges, type PodRecord } from '../../mesh/catalog/kubernetes.ts'
import { addressesOf } from '../endpoint-index.ts'
import type { MeshPod } from '../mesh-pod.ts'
import { podRecordOf } from '../pod-records.ts'
import { partitionOfNamespace } from '../settings.ts'
import { WorkQueue, type Scope } from './work-queue.ts'

const maxListedPorts = 1000

export function followPods(scope: Scope): void {
  const { pods, services, slices, namespaces, configMaps } = scope.cluster
  const { tables } = scope.parts
  const inNamespace = (name?: string) =>
    [...pods.items.values()].flatMap(pod => ((name ?? pod.namespace) === pod.namespace ? pod.addresses : []))
  /**
   * Extends a list of pod addresses with the pods that have the same mesh name and that no Service selects. Whether such a pod gets calls
   * depends on the other pods of its name.
   */
  const withNamesakes = (addresses: string[]) => {
    const { endpoints } = scope.cluster
    const names = addresses
      .flatMap(each => endpoints.podAt(each) ?? [])
      .flatMap(pod => pod.names.map(each => `${pod.namespace}/${each.service}`))
    const unselected = [...new Set(names)].flatMap(endpoints.podsOf).flatMap(each => each.addresses)
    return [...addresses, ...unselected.filter(each => endpoints.slicesAt(each).length === 0)]
  }
  /**
   * Watches on the health checks of each pod, by pod address. A check must be corrected in two cases: its sidecar registers again, which
   * makes the check critical, or a snapshot restore brings back an old status.
   */
  const watches = new Map<string, { uid: string; close(): void }>()
  const watchNodes = (address: string, pod: MeshPod | undefined) => {
    if (watches.get(address)?.uid === pod?.uid) return
    watches.get(address)?.close()
    if (!pod) return void watches.delete(address)
    const topics = pod.names.flatMap(each => tables.checksOfNode(each.node).topics)
    const watch = tables.subscribe(
      () => topics,
      () => queue.add(address),
    )
    watches.set(address, { uid: pod.uid, close: () => watch.close() })
  }
  scope.closing.keep(watches, all => all.forEach(each => each.close()))
  const queue = new WorkQueue(scope, {
    name: 'pods',
    needs: [pods, services, slices, namespaces, configMaps],
    keys: () => [...inNamespace(), ...tables.pods().value.map(each => each.address), ...watches.keys()],
    reconcile(address) {
      const pod = scope.cluster.endpoints.podAt(address)
      const own = pod && partitionOfNamespace(scope.cluster.settings, pod.namespace) === tables.partitionName ? pod : undefined
      watchNodes(address, own)
      return reconcile(scope, address, own)
    },
  })
    .follow(pods, (pod, former) => [pod, former].flatMap(each => each?.addresses ?? []))
    .follow(slices, (slice, former) => withNamesakes([slice, former].flatMap(addressesOf)))
    .follow(services, (service, former) => inNamespace((service ?? former)!.metadata.namespace))
    .follow(namespaces, (namespace, former) => inNamespace((namespace ?? former)!.metadata.name))
}

/** Writes the pod's record before its health check, so that a sidecar knows its ports before it gets calls. */
async function reconcile(scope: Scope, address: string, pod: MeshPod | undefined): Promise<void> {
  const { tables, catalog } = scope.parts
  const record = pod && podRecordOf(scope.cluster, pod)
  const stored = tables.pod(address).value
  if (record && !isSameRecord(stored, { ...record, address })) {
    const before = tables.podRanges().value
    const ranges = widened(before, address, record)
    const ofRanges = isSameRecord(before, ranges) ? [] : [putRecord(keys.podRanges(), ranges)]
    await catalog.change({ ops: [putRecord(keys.pod(address), { ...record, address }), ...ofRanges] })
  } else if (!record && stored) await catalog.change({ ops: [{ op: 'delete', key: keys.pod(address) }] })
  for (const [i, { node }] of pod?.names.entries() ?? [])
    await writeCheck(scope, node, { ...healthOf(pod!, record?.names[i]), notes: pod!.address ?? '' })
}

function widened(ranges: PodRanges | undefined, address: string, pod: PodRecord): PodRanges {
  const ports = new Set([...(ranges?.ports ?? []), ...pod.ports, ...pod.names.flatMap(each => each.port ?? [])])
  return {
    networks: [...new Set([...(ranges?.networks ?? []), podNetworkOf(address)])],
    ports: ports.has(anyPort) || ports.size > maxListedPorts ? [anyPort] : [...ports],
  }
}

interface PodHealth {
  status: string
  output: string
  cause?: KnownCause
}

async function writeCheck({ parts: { tables, catalog } }: Scope, node: string, next: PodHealth & { notes: string }): Promise<void> {
  const stored = tables.checkOf(node, podCheck.checkId)
  if (!stored || (stored.status === next.status && stored.output === next.output && stored.notes === next.notes)) return
  // The write must not recreate the catalog node of a proxy that has just deregistered.
  const hasLeft = () => !tables.node(node).value
  const compare = () => {
    if (hasLeft()) throw new Error(`the node ${node} has left`)
    return []
  }
  await catalog
    .change({ register: [{ node, skipNodeUpdate: true, check: { ...podCheck, cause: undefined, ...next } }], compare })
    .catch((error: unknown) => {
      if (!hasLeft()) throw error
    })
}

/**
 * Returns the status of the pod's check. With `warning`, the sidecar has weight 0 and gets no calls. `name` is undefined for a mesh gateway.
 */
function healthOf({ state, isServing }: MeshPod, name: PodName | undefined): PodHealth {
  if (state === 'terminating' && isServing && name?.isSelected)
    return { status: 'critical', output: 'The pod is terminating, and still serves', cause: { kind: 'pod-serving' } }
  if (state === 'not ready') return { status: 'critical', output: podCheck.output, cause: podCheck.cause }
  if (state !== 'ready') return { status: 'critical', output: `The pod is ${state}` }
  if (name && name.port === undefined) return { status: 'warning', output: 'The pod declares no port, so it only makes calls' }
  if (name?.isSelected === false)
    return {
      status: 'warning',
      output: `The Services for ${name.service} select other pods, so this one gets no calls to that name`,
    }
  return { status: 'passing', output: 'The pod is ready' }
}
