// A real server with its webhook and controllers, over fake-api.ts. Pods are objects, whose sidecars are played by `login` and `register`.
import { randomUUID } from 'node:crypto'
import { checkedNode, checkedService } from '../../src/agent/state/catalog/catalog.ts'
import { corePath, type CustomResource, type Pod } from '../../src/kubernetes/api/objects.ts'
import { Cluster } from '../../src/kubernetes/cluster.ts'
import { startControlPlane } from '../../src/kubernetes/control-plane.ts'
import { authMethod } from '../../src/kubernetes/conventions.ts'
import { meshPodOf } from '../../src/kubernetes/mesh-pod.ts'
import { Settings } from '../../src/kubernetes/settings.ts'
import { Closing } from '../../src/lib/closing.ts'
import { silentLogger } from '../../src/lib/log.ts'
import { podCheck, podMeta } from '../../src/mesh/catalog/kubernetes.ts'
import { ProxyConfig } from '../../src/mesh/catalog/service.ts'
import { agentWithHttp, type AgentPartsOptions } from '../support/scenes/agent-parts.ts'
import { eventually } from '../support/until.ts'
import { FakeApi } from './fake-api.ts'
import { FakeSlices } from './fake-slices.ts'

export const namesPath = corePath('isthmus', 'configmaps', 'isthmus-names')
export const customPath = (namespace: string, rest: string) => `/apis/isthmus.mesh/v1alpha1/namespaces/${namespace}/${rest}`

export async function startScene(
  t: { teardown(close: () => Promise<void>): void },
  more: Partial<Settings> = {},
  datacenter = 'east',
  options: AgentPartsOptions = {},
) {
  const closing = new Closing()
  t.teardown(() => closing.close())
  const agent = closing.keep(await agentWithHttp({ acl: {}, datacenter, defaultAction: 'deny', ...options }), each => each.close())
  const { parts } = agent
  const api = await new FakeApi().start(agent, closing)
  api.put(namesPath)
  for (const name of ['shop', 'staging'])
    api.put(`/api/v1/namespaces/${name}`, { metadata: { labels: { 'isthmus.mesh/inject': 'enabled' } } })
  const cluster = new Cluster(api.client(), Settings.parse({ namespace: 'isthmus', image: 'isthmus', ...more }), parts, silentLogger())
  const webhookPort = await startControlPlane(cluster, { host: '127.0.0.1', port: 0 }, closing)
  const mirrors = [cluster.pods, cluster.configMaps, cluster.namespaces, cluster.services, cluster.slices, ...cluster.resources.values()]
  await eventually(() => mirrors.every(each => each.isCurrent) && parts.acl.logins.rules(authMethod).value.length > 0)
  const slices = new FakeSlices(api)
  let [count, serviceCount] = [0, 0]

  /** By default it selects the pods of the mesh service of its name. Target ports are numbers. Returns its ClusterIP. */
  function addService(namespace: string, name: string, spec: object = {}): string {
    serviceCount += 1
    const address = `127.2.${serviceCount >> 8}.${serviceCount & 255}`
    slices.putService(namespace, name, { selector: { app: name }, ports: [{ port: 80, targetPort: 8080 }], clusterIPs: [address], ...spec })
    return address
  }

  function addPod(namespace: string, service: string, config: object = { port: 8080 }) {
    count += 1
    const [name, address] = [`${service}-${count}`, `127.1.${count >> 8}.${count & 255}`]
    const path = corePath(namespace, 'pods', name)
    const env = [
      { name: 'ISTHMUS_POD', value: JSON.stringify({ mode: 'transparent', service, server: '', routesByPort: true, ...config }) },
    ]
    const object = api.put(path, {
      metadata: { labels: { 'isthmus.mesh/service': service, app: service, name } },
      spec: { containers: [{ name: 'isthmus-proxy', env }] },
      status: { podIP: address },
    })
    const { node, uid, names } = meshPodOf(object as unknown as Pod)!
    slices.podChanged(path)
    const change = (patch: object) => {
      api.put(path, patch)
      slices.podChanged(path)
    }
    return {
      name,
      path,
      node,
      address,
      status: () => parts.tables.checkOf(node, podCheck.checkId)?.status,
      change,
      setReady(isReady: boolean) {
        api.put(path, { status: { conditions: [{ type: 'Ready', status: isReady ? 'True' : 'False' }] } })
        slices.stateChanged(path)
      },
      remove() {
        api.delete(path)
        slices.podChanged(path)
      },
      login(review: object = {}, meta: object = {}) {
        const bearerToken = [{ alg: 'RS256' }, { jti: randomUUID() }, {}]
          .map(each => Buffer.from(JSON.stringify(each)).toString('base64url'))
          .join('.')
        const extra = { 'authentication.kubernetes.io/pod-name': [name], 'authentication.kubernetes.io/pod-uid': [uid] }
        const user = { username: `system:serviceaccount:${namespace}:${service}`, extra }
        api.reviews.set(bearerToken, { authenticated: true, audiences: ['isthmus'], user, ...review })
        return parts.acl.logins.login({ authMethod, bearerToken, meta: { pod: 'forged/name', ...meta } })
      },
      register() {
        const meta = { [podMeta.name]: name, [podMeta.namespace]: namespace, [podMeta.uid]: uid }
        const proxy = ProxyConfig.parse({ destinationServiceName: service, localServicePort: names[0]!.port, mode: 'transparent' })
        const services = [
          checkedService({
            kind: 'connect-proxy',
            service: `${service}-sidecar-proxy`,
            port: 20_000,
            weights: { passing: 1, warning: 0 },
            meta,
            proxy,
          }),
        ]
        return parts.proxyNodes.report({ node: checkedNode({ id: uid, node, address }, datacenter), services, checks: [] })
      },
    }
  }

  const synced = (path: string) => {
    const { metadata, status } = api.objects.get(path) as CustomResource
    const condition = status?.conditions?.[0]
    return condition && condition.observedGeneration === metadata.generation ? `${condition.status} ${condition.message}`.trim() : undefined
  }

  /** Returns the status and the message of Synced. */
  async function apply(namespace: string, rest: string, spec: object): Promise<string> {
    const path = customPath(namespace, rest)
    api.put(path, { spec })
    await eventually(() => synced(path) !== undefined)
    return synced(path)!
  }

  return { api, parts, url: agent.url, cluster, webhookPort, addPod, addService, slices, apply, synced }
}
