/**
 * Posts Kubernetes events on pods, including warnings about their mesh names. The webhook's own warnings reach only the controller that
 * creates the pod, so a user would not see them.
 */
import { hash, randomUUID } from 'node:crypto'
import { sharedNames } from '../adoption/shared-names.ts'
import { hasStatus } from '../api/client.ts'
import { corePath } from '../api/objects.ts'
import type { Cluster } from '../cluster.ts'
import { apiGroup, apiVersion } from '../conventions.ts'
import type { MeshPod } from '../mesh-pod.ts'
import type { ResourceKind } from '../resources/kinds.ts'
import { WorkQueue, type Scope } from './work-queue.ts'

interface PodEvent {
  reason: string
  message: string
  /** A pod gets one event for each reason and id, whichever server posts it. */
  id?: string
}

export function postEvent(cluster: Cluster, { namespace, name, uid }: MeshPod, { reason, message, id }: PodEvent): Promise<void> {
  return sendEvent(cluster, {
    metadata: { name: id === undefined ? `isthmus-name.${uid}` : `isthmus-${hash('sha256', `${reason} ${id}`).slice(0, 16)}.${uid}` },
    involvedObject: { apiVersion: 'v1', kind: 'Pod', namespace, name, uid },
    type: 'Warning',
    reason,
    message,
  })
}

interface KubernetesEvent extends Omit<PodEvent, 'id'> {
  metadata: { name: string }
  involvedObject: { apiVersion: string; kind: string; namespace: string; name: string; uid: string | undefined }
  type: 'Normal' | 'Warning'
}

/** `source` is `NAMESPACE/NAME`. The resource may have been deleted. */
export function sendResourceEvent(
  cluster: Cluster,
  kind: ResourceKind,
  source: string,
  event: Pick<KubernetesEvent, 'type' | 'reason' | 'message'>,
): Promise<void> {
  const [namespace, name] = source.split('/') as [string, string]
  const uid = cluster.resources.get(kind)!.items.get(source)?.metadata.uid
  const involvedObject = { apiVersion: `${apiGroup}/${apiVersion}`, kind: kind.kind, namespace, name, uid }
  return sendEvent(cluster, { metadata: { name: `isthmus-access.${randomUUID()}` }, involvedObject, ...event })
}

async function sendEvent({ client }: Cluster, given: KubernetesEvent): Promise<void> {
  const now = new Date().toISOString()
  const event = {
    ...given,
    message: given.message.slice(0, 1000),
    source: { component: 'isthmus' },
    firstTimestamp: now,
    lastTimestamp: now,
  }
  await client.send('POST', corePath(given.involvedObject.namespace, 'events'), event).catch((error: unknown) => {
    // The event exists already, or its namespace is being deleted.
    if (![403, 404, 409].some(status => hasStatus(error, status))) throw error
  })
}

export function postEvents(scope: Scope): void {
  const { cluster } = scope
  const { pods, services, endpoints } = cluster
  const nameOf = ({ namespace, service }: MeshPod) => `${namespace}/${service}`
  /** The posted events as "REASON POD_UID", keyed by the namespace and mesh name of their pods. */
  const postedByName = new Map<string, Set<string>>()
  const reconcile = async (name: string) => {
    const all = endpoints.podsOf(name).filter(each => nameOf(each) === name && each.state !== 'terminating')
    const servicesIn = (namespace: string) => [...services.items.values()].filter(each => each.metadata.namespace === namespace)
    const wanted: (PodEvent & { pod: MeshPod })[] = [
      ...all.flatMap(pod => (pod.notice ? { pod, reason: 'MeshNameQualified', message: pod.notice } : [])),
      ...sharedNames(all, servicesIn).flatMap(({ pods: some, text, advice }) =>
        some.map(pod => ({ pod, reason: 'MeshNameShared', message: `${text} ${advice}`, id: '' })),
      ),
    ]
    const keyOf = ({ reason, pod }: (typeof wanted)[number]) => `${reason} ${pod.uid}`
    const posted = new Set(wanted.map(keyOf).filter(key => postedByName.get(name)?.has(key)))
    if (wanted.length > 0) postedByName.set(name, posted)
    else postedByName.delete(name)
    for (const each of wanted) {
      if (!posted.has(keyOf(each))) await postEvent(cluster, each.pod, each)
      posted.add(keyOf(each))
    }
  }
  const keys = () => new Set([...postedByName.keys(), ...Array.from(pods.items.values(), nameOf)])
  new WorkQueue(scope, { name: 'events', needs: [pods, services], keys, reconcile }).follow(pods, (pod, former) =>
    pod && pod.uid !== former?.uid ? nameOf(pod) : undefined,
  )
}
