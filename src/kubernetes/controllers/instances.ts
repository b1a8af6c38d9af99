/**
 * Makes instances and ACL tokens follow their pods. A readiness change touches only that pod's check. Nothing is deleted because the mirror lacks a pod:
 * the API server must confirm it.
 */
import { isProxyNode } from '../../agent/catalog/liveness-check.ts'
import { podCheck, podMeta } from '../../mesh/kubernetes.ts'
import { authMethod } from '../conventions.ts'
import type { MeshPod } from '../mesh-pod.ts'
import { podOfToken } from '../pod-login.ts'
import { partitionOfNamespace } from '../settings.ts'
import { WorkQueue, type Scope } from './work-queue.ts'

type PodId = Pick<MeshPod, 'namespace' | 'name' | 'uid'>

const keyOf = ({ namespace, name }: PodId) => `${namespace}/${name}`

export function followPods(scope: Scope): void {
  const { pods, configMaps } = scope.cluster
  const readiness = new WorkQueue(scope, { name: 'pod readiness', needs: [pods], reconcile: key => writeChecks(scope, key) })
  readiness.follow(pods, pod => pod && keyOf(pod)).followTopics('nodes')
  new WorkQueue(scope, { name: 'deleted pods', needs: [pods, configMaps], reconcile: () => collect(scope) })
    .follow(pods, (pod, former) => (former && former.uid !== pod?.uid ? '' : undefined))
    .follow(configMaps)
}

/** The empty key stands for all pods. */
async function writeChecks({ cluster: { pods }, parts: { tables, catalog } }: Scope, key: string): Promise<void> {
  const writes: Promise<void>[] = []
  for (const pod of key === '' ? pods.items.values() : [pods.items.get(key)]) {
    const stored = pod && tables.checkOf(pod.node, podCheck.checkId)
    if (!stored) continue
    const check = { ...podCheck, ...healthOf(pod), notes: pod.address ?? '' }
    if (stored.status === check.status && stored.output === check.output && stored.notes === check.notes) continue
    const { node } = pod
    // The write must not recreate the node of a proxy that has just left.
    const hasLeft = () => !tables.node(node).value
    const compare = () => {
      if (hasLeft()) throw new Error(`the node ${node} has left`)
      return []
    }
    const write = catalog.change({ register: [{ node, skipNodeUpdate: true, check }], compare })
    writes.push(write.catch((error: unknown) => (hasLeft() ? undefined : Promise.reject(error))))
  }
  await Promise.all(writes)
}

function healthOf({ state, port }: MeshPod): { status: string; output: string } {
  if (state === 'ready' && port.length === 0) return { status: 'warning', output: 'The pod declares no port, so it only makes calls' }
  return { status: state === 'ready' ? 'passing' : 'critical', output: `The pod is ${state}` }
}

/** Tokens first, so that a proxy that still runs cannot register again. */
async function collect(scope: Scope): Promise<void> {
  const { tables, catalog, acl, lostProxies } = scope.parts
  for (const { accessorId, description } of acl.tokens.list({ authMethod }).value)
    if (!(await isMember(scope, podOfToken(description)))) await acl.tokens.delete(accessorId)
  for (const each of tables.nodes().value) {
    const { node } = each
    if (!tables.checkOf(node, podCheck.checkId)) continue
    const meta = (isProxyNode(each) && tables.nodeServices(node).value?.services[0]?.meta) || {}
    if (!(await isMember(scope, podOfMeta(meta)))) await catalog.deregister({ node })
  }
  for (const { node, meta } of await lostProxies.list())
    if (meta[podMeta.uid] && !(await isMember(scope, podOfMeta(meta)))) await lostProxies.forget(node)
}

function podOfMeta(meta: Readonly<Record<string, string>>): PodId {
  return { namespace: meta[podMeta.namespace] ?? '', name: meta[podMeta.name] ?? '', uid: meta[podMeta.uid] ?? '' }
}

async function isMember({ cluster, parts }: Scope, id: PodId): Promise<boolean> {
  const { namespace, name, uid } = id
  // A proxy reports its own metadata.
  if (![namespace, name].every(each => /^[a-z0-9][a-z0-9.-]*$/.test(each))) return false
  if (partitionOfNamespace(cluster.settings, namespace) !== parts.tables.partitionName) return false
  const known = cluster.pods.items.get(keyOf(id))
  const pod = known?.uid === uid ? known : await cluster.livePod(namespace, name, uid)
  return pod !== undefined && !cluster.names.belongsToAnother(pod.service, namespace)
}
