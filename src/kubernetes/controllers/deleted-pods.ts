/**
 * Removes the ACL tokens and service instances of deleted pods. A pod's absence from the cache is not enough: the API server must confirm
 * it. A deletion event cleans up only that pod's records, and a periodic pass over all records catches missed events.
 */
import { isProxyNode } from '../../agent/state/catalog/liveness-check.ts'
import { everyOf } from '../../agent/state/catalog/tables/topics.ts'
import { podCheck, podMeta } from '../../mesh/catalog/kubernetes.ts'
import { authMethod } from '../conventions.ts'
import type { MeshPod } from '../mesh-pod.ts'
import { podOfToken } from '../pod-login.ts'
import { hasLostName } from '../pod-records.ts'
import { partitionOfNamespace } from '../settings.ts'
import { WorkQueue, type Scope } from './work-queue.ts'

type PodId = Pick<MeshPod, 'namespace' | 'name' | 'uid'>

export function followDeletedPods(scope: Scope): void {
  const { pods, configMaps } = scope.cluster
  const { tables, acl } = scope.parts
  const tokensOf = indexTokens(scope)
  /** A key is a pod's uid followed by the names of its catalog nodes, separated by spaces. The empty key means all pods. */
  const reconcile = (key: string) => {
    const [uid, ...nodes] = key.split(' ')
    if (uid) return collect(scope, tokensOf(uid), nodes)
    const [tokens, all] = [acl.tokens.list({ authMethod }).value, tables.nodes().value]
    return collect(
      scope,
      tokens.map(each => each.accessorId),
      all.map(each => each.node),
    )
  }
  new WorkQueue(scope, { name: 'deleted pods', needs: [pods, configMaps], reconcile })
    .follow(pods, (pod, former) =>
      former && former.uid !== pod?.uid ? [former.uid, ...former.names.map(each => each.node)].join(' ') : undefined,
    )
    .follow(configMaps)
}

/** Returns a function from the uid of a pod to the accessors of its tokens. */
function indexTokens({ parts: { tables, acl }, closing }: Scope): (uid: string) => string[] {
  const owners = new Map<string, string>()
  const byOwner = new Map<string, string[]>()
  const update = (accessorId: string) => {
    const token = acl.tokens.read(accessorId).value
    const uid = owners.get(accessorId) ?? (token?.authMethod === authMethod ? podOfToken(token).uid : undefined)
    if (uid === undefined) return
    const all = [...(byOwner.get(uid) ?? []).filter(each => each !== accessorId), ...(token ? [accessorId] : [])]
    if (all.length > 0) byOwner.set(uid, all)
    else byOwner.delete(uid)
    if (token) owners.set(accessorId, uid)
    else owners.delete(accessorId)
  }
  const updateAll = () => [...owners.keys(), ...acl.tokens.list({ authMethod }).value.map(each => each.accessorId)].forEach(update)
  const topics = [everyOf('acl-token')]
  const subscription = tables.subscribe(
    () => topics,
    changed => (changed ? changed.forEach(topic => update(topic.slice('acl-token/'.length))) : updateAll()),
  )
  closing.keep(subscription)
  updateAll()
  return uid => byOwner.get(uid) ?? []
}

/** Deletes the tokens before the nodes, so that a proxy that is still running cannot register again. */
async function collect(scope: Scope, accessorIds: readonly string[], nodes: readonly string[]): Promise<void> {
  const { tables, catalog, acl, lostProxies } = scope.parts
  for (const accessorId of accessorIds) {
    const token = acl.tokens.read(accessorId).value
    if (token && !(await isMember(scope, podOfToken(token)))) await acl.tokens.delete(accessorId)
  }
  for (const node of nodes) {
    const stored = tables.nodeServices(node).value
    if (!stored || !tables.checkOf(node, podCheck.checkId)) continue
    const meta = (isProxyNode(stored.node) && stored.services[0]?.meta) || {}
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
  if (partitionOfNamespace(cluster.settings, namespace) !== parts.tables.partitionName) return false
  const pod = await cluster.findPod(namespace, name, uid)
  return pod !== undefined && !hasLostName(cluster, pod)
}
