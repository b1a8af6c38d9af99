/**
 * Writes values that only a running server knows into the Helm chart's objects: the CA roots for the webhook and for proxies, and the mesh
 * gateway's public address.
 */
import { hostPort } from '../../lib/net/address.ts'
import { corePath, type KubeObject } from '../api/objects.ts'
import type { Cluster } from '../cluster.ts'
import { WorkQueue, type Scope } from './work-queue.ts'

interface WebhookConfiguration extends KubeObject {
  webhooks?: { clientConfig: { caBundle?: string } }[]
}

const webhooksPath = '/apis/admissionregistration.k8s.io/v1/mutatingwebhookconfigurations'

/** Returns a function that says whether the API server trusts the webhook. */
export function publish(scope: Scope): () => boolean {
  const { cluster } = scope
  const { client, settings, configMaps, services } = cluster
  const webhooks = cluster.mirror<WebhookConfiguration>(webhooksPath, { fieldSelector: 'metadata.name=isthmus' })
  const bundlePatch = () => {
    const value = Buffer.from(cluster.rootsPem).toString('base64')
    return (webhooks.items.get('isthmus')?.webhooks ?? []).flatMap(({ clientConfig }, i) =>
      clientConfig.caBundle === value ? [] : { op: 'add', path: `/webhooks/${i}/clientConfig/caBundle`, value },
    )
  }
  const reconcile = async () => {
    const patch = bundlePatch()
    if (patch.length > 0) await client.send('PATCH', `${webhooksPath}/isthmus`, patch)
    const data = { 'ca.pem': cluster.rootsPem, 'gateway-address': gatewayAddress(cluster) }
    const stored = cluster.configMap('isthmus')?.data
    if (stored && Object.entries(data).some(([key, value]) => value !== undefined && stored[key] !== value))
      await client.send('PATCH', corePath(settings.namespace, 'configmaps', 'isthmus'), { data })
  }
  new WorkQueue(scope, { name: 'the CA bundle', needs: [webhooks, configMaps, services], reconcile })
    .follow(webhooks)
    .follow(configMaps)
    .follow(services)
    .followTopics('ca-roots')
  return () => webhooks.isCurrent && bundlePatch().length === 0
}

function gatewayAddress({ services, settings }: Cluster): string | undefined {
  const { spec, status } = services.items.get(`${settings.namespace}/isthmus-mesh-gateway`) ?? {}
  const ingress = status?.loadBalancer?.ingress?.[0]
  const host = spec?.type === 'LoadBalancer' ? (ingress?.ip ?? ingress?.hostname) : spec?.clusterIPs?.[0]
  return host && hostPort(host, spec!.ports![0]!.port)
}
