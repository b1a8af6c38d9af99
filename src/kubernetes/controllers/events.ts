/** Posts a Kubernetes event for each pod that did not get the name that it wanted, because the warning of the webhook reaches only the pod's controller. */
import { hasStatus } from '../api/client.ts'
import { corePath } from '../api/objects.ts'
import { WorkQueue, type Scope } from './work-queue.ts'

export function postEvents(scope: Scope): void {
  const { pods, client } = scope.cluster
  /** The uid of each pod that has its event. */
  const posted = new Map<string, string>()
  const reconcile = async (key: string) => {
    const pod = pods.items.get(key)
    if (!pod?.notice) return void posted.delete(key)
    const { namespace, name, uid, notice } = pod
    if (posted.get(key) === uid) return
    const now = new Date().toISOString()
    const event = {
      metadata: { name: `isthmus-name.${uid}` },
      involvedObject: { apiVersion: 'v1', kind: 'Pod', namespace, name, uid },
      type: 'Warning',
      reason: 'MeshNameQualified',
      message: notice.slice(0, 1000),
      source: { component: 'isthmus' },
      firstTimestamp: now,
      lastTimestamp: now,
    }
    await client.send('POST', corePath(namespace, 'events'), event).catch((error: unknown) => {
      // The event exists already, or its namespace is being deleted.
      if (![403, 404, 409].some(status => hasStatus(error, status))) throw error
    })
    posted.set(key, uid)
  }
  const keys = () => [...posted.keys(), ...[...pods.items].flatMap(([key, pod]) => (pod.notice ? key : []))]
  new WorkQueue(scope, { name: 'events', needs: [pods], keys, reconcile }).follow(
    pods,
    pod => pod?.notice && `${pod.namespace}/${pod.name}`,
  )
}
