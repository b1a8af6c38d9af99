// `why` with the URLs of Services and pods, and the scrape targets of pods.
import t, { type Test } from 'tap'
import { proxyLivenessName } from '../../src/agent/state/catalog/liveness-check.ts'
import { corePath } from '../../src/kubernetes/api/objects.ts'
import { isthmus } from '../cli/harness.ts'
import { eventually, until } from '../support/until.ts'
import { slicePath } from './fake-slices.ts'
import { startScene } from './scene.ts'

const ports = [
  { name: 'http', port: 80, targetPort: 8080 },
  { name: 'grpc', port: 9090 },
  { name: 'metrics', port: 9102 },
]

async function start(t: Test) {
  const scene = await startScene(t, { allowObserve: true })
  const { api, parts, url } = scene
  const { secretId: token } = await parts.acl.bootstrap('')
  const setLabel = (value: string) => api.put('/api/v1/namespaces/shop', { metadata: { labels: { 'isthmus.mesh/inject': value } } })
  async function startPod(namespace: string, service: string, config?: object) {
    const pod = scene.addPod(namespace, service, config)
    pod.setReady(true)
    await pod.register()
    const reports = setInterval(() => parts.proxyNodes.heard(pod.node), 1000)
    t.teardown(() => clearInterval(reports))
    await eventually(() => pod.status() !== 'critical')
    return pod
  }
  async function explains(call: string, expected: RegExp, message: string) {
    const ask = async () => {
      const { stdout, stderr } = await isthmus(['why', ...call.split(' ')], { env: { ISTHMUS_HTTP_ADDR: url, ISTHMUS_HTTP_TOKEN: token } })
      return expected.test(stdout) || Promise.reject(new Error(stdout + stderr))
    }
    await t.resolves(until(call, ask), message)
  }
  setLabel('enforce')
  const web = await startPod('shop', 'web', {})
  const pod = await startPod('shop', 'api', { port: 8080, openPorts: [9102] })
  return { ...scene, token, web, pod, address: scene.addService('shop', 'api', { ports }), setLabel, startPod, explains }
}

t.test('why finds the mesh service behind each name of a Service or pod', async t => {
  const { api, apply, addService, startPod, explains, pod, address } = await start(t)
  for (const host of ['api', 'api.shop', 'api.shop.svc', 'api.shop.svc.cluster.local.', address])
    await explains(`web http://${host}`, /port 80 of the Service shop\/api is the mesh service api[^]*^deny: /m, host)
  await apply('shop', 'servicedefaults/api', { protocol: 'http' })
  const permissions = [{ action: 'allow', http: { pathPrefix: '/items' } }]
  await apply('shop', 'serviceintentions/api', { destination: { name: 'api' }, sources: [{ name: 'web', permissions }] })
  await explains('web http://api/items', /^allow: /m, 'the path counts')
  await explains('web http://api:9090/items', /a further port of api[^]*^deny: .*\(tcp\)/m, 'but not at a further port, which is TCP')

  const second = await startPod('shop', 'api')
  await explains(
    `web http://${second.address}:8080/items`,
    /the pod shop\/api-3 is[^]*1 endpoint of api[^]*^allow: /m,
    'only the dialled pod counts',
  )
  addService('shop', 'members', { selector: { app: 'api' }, clusterIPs: ['None'], ports: [{ port: 8080 }] })
  api.put(slicePath('shop', 'members'), { endpoints: [{ addresses: [pod.address], hostname: 'first' }] })
  await explains('web http://first.members:8080/items', /the pod shop\/api-2 is[^]*^allow: /m, 'a pod of a headless Service')
  await explains('web redis://members', /port 8080 of the pod shop\/api-2/, "another scheme gets the Service's first port")
  api.put(corePath('shop', 'services', 'partner'), { spec: { type: 'ExternalName', externalName: 'db.virtual.west.consul' } })
  api.put(corePath('shop', 'services', 'legacy'), { spec: { type: 'ExternalName', externalName: 'api.shop.svc.cluster.local' } })
  await explains('web http://legacy/other', /legacy is an alias of api.*is the mesh service api[^]*^deny: /m, 'an alias of a Service')
  await explains('web http://api:9090', /^deny: [^]*connect-service-port/m, 'permissions deny a further port, and the advice keeps them')
  const status = await apply('shop', 'serviceintentions/api', { destination: { name: 'api' }, sources: [{ name: 'web', permissions }] })
  t.match(status, /web cannot call the further ports of api \(9090/, 'the resource says so, too')
  await explains('web http://partner', /^web -> db@west/, 'an ExternalName')
})

t.test('why says that a port is closed or outside the mesh, with the fix', async t => {
  const { addService, startPod, setLabel, explains, pod } = await start(t)
  await startPod('staging', 'tester', {})
  addService('shop', 'empty')
  const cases = {
    'tester http://api': /^unreachable: no Kubernetes Service has the name api in the namespace staging/m,
    'wbe http://api': /^unreachable: no pod has the mesh name wbe/m,
    'web http://api:81': /^unreachable: the Service shop\/api has no TCP port 81\nnext: .* 80, 9090, 9102/m,
    'web http://empty': /^unreachable: port 80 of the Service shop\/empty has no ready endpoint/m,
    'web http://api:9102': /^allow: .*exclude-inbound-ports keeps open, so the call has no mTLS/m,
    'web https://example.test': /^allow: example.test is no Kubernetes Service/m,
    [`web http://${pod.address}:5005`]: /^unreachable: .*is closed.*\nnext: add port 5005 to a Service/m,
  }
  for (const [call, expected] of Object.entries(cases)) await explains(call, expected, call)
  setLabel('observe')
  await explains(`web http://${pod.address}:5005`, /^allow: .*only observe keeps open/m, 'with observe')
  setLabel('enabled')
  await explains(`web http://${pod.address}:9090`, /is closed.*\nnext: .*inject=enforce/, 'a further port with the label enabled')
})

t.test('the advice of why for pods names Kubernetes objects', async t => {
  const { explains, parts, setLabel, web } = await start(t)
  await explains(
    'web http://api',
    /^next: add { name: web, action: allow } to the sources of a ServiceIntentions for api in the namespace shop/m,
    'a denial',
  )
  setLabel('observe')
  await explains('web http://api', /^allow: .*the default allows it \(the namespace shop has the mode observe\)/m, 'the default of observe')
  await parts.catalog.register({
    node: web.node,
    skipNodeUpdate: true,
    check: { checkId: 'serfHealth', name: proxyLivenessName, status: 'critical' },
  })
  await explains('web http://api', /^next: kubectl describe pod web-1 -n shop$/m, 'a caller whose sidecar is gone')
})

t.test('scrape-targets lists each pod at its status port', async t => {
  const { url, token, pod } = await start(t)
  const response = await fetch(`${url}/v1/isthmus/scrape-targets`, { headers: { 'x-consul-token': token } })
  const [first] = (await response.json()) as object[]
  const labels = { datacenter: 'east', node: pod.node, namespace: 'shop', pod: pod.name }
  t.strictSame(first, { targets: [`${pod.address}:20200`], labels })
})
