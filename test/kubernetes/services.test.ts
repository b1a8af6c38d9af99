// Where the calls of a pod lead, and which ports a pod serves: from Services and EndpointSlices to the plans of sidecars.
import t, { type Test } from 'tap'
import { isDeepStrictEqual } from 'node:util'
import { putRecord } from '../../src/agent/state/catalog/commit.ts'
import { keys } from '../../src/agent/state/catalog/keys.ts'
import { resourcesFor } from '../../src/agent/mesh/snapshots/snapshots.ts'
import { corePath } from '../../src/kubernetes/api/objects.ts'
import type { Settings } from '../../src/kubernetes/settings.ts'
import { configEntryKinds } from '../../src/mesh/config/config-entry.ts'
import { podNetworkOf } from '../../src/mesh/catalog/kubernetes.ts'
import { compile, resourceKey, type SidecarPlan } from '../../src/mesh/plan/plan.ts'
import { serviceId } from '../../src/mesh/names/spiffe.ts'
import { eventually } from '../support/until.ts'
import { slicePath } from './fake-slices.ts'
import { startScene } from './scene.ts'

const twoPorts = [
  { name: 'http', port: 80, targetPort: 8080 },
  { name: 'grpc', port: 9090 },
]

async function start(t: Test, label = 'enforce', settings: Partial<Settings> = { allowObserve: true }) {
  const scene = await startScene(t, settings)
  const { api, parts } = scene
  const setLabel = (value: string, namespace = 'shop') =>
    api.put(`/api/v1/namespaces/${namespace}`, { metadata: { labels: { 'isthmus.mesh/inject': value } } })
  setLabel(label)
  async function startPod(service: string, config?: object, namespace = 'shop') {
    const pod = scene.addPod(namespace, service, config)
    pod.setReady(true)
    await pod.register()
    await eventually(() => pod.status() !== 'critical')
    return { ...pod, service }
  }
  const planOf = ({ node, service }: { node: string; service: string }, ...names: string[]) => {
    const context = { tables: parts.tables, ca: parts.ca, node, datacenter: 'east', defaultAction: 'deny', names } as const
    const { value } = resourcesFor(`${service}-sidecar-proxy`, context).reading
    return compile(new Map(value.map(each => [resourceKey(each), each]))) as SidecarPlan
  }
  // A proxy that stays silent for 15 s is lost.
  const heartbeat = setInterval(() => parts.tables.nodes().value.forEach(each => parts.proxyNodes.heard(each.node)), 1000)
  t.teardown(() => clearInterval(heartbeat))
  const caller = await startPod('caller', {})

  /** Each backend as a text: a mesh name, `SERVER_NAME PROTOCOL at ADDRESSES`, or `plaintext ADDRESS:PORT`. */
  function backendsOf(key: string): string[] {
    const plan = planOf(caller, key)
    const { upstream: only, backends = [{ upstream: only, plaintext: undefined }], refusal } = plan.names.get(key)!
    const [host, port] = key.split(':') as [string, string]
    if (!plan.captured.has(key) && !plan.mayBePod(host, Number(port))) return ['not captured']
    if (refusal) return [refusal.reason]
    return backends.map(({ upstream = '', plaintext }) => {
      if (plaintext) return `plaintext ${plaintext.address}:${plaintext.port}`
      if (!upstream.includes('/')) return upstream
      const { resource, endpoints } = plan.upstreams.get(upstream)!
      return `${resource.sni.split('.default.')[0]} ${resource.protocol} at ${endpoints.map(each => `${each.address}:${each.port}`).join()}`
    })
  }
  async function becomes<T>(read: () => T, expected: T, message: string) {
    await eventually(() => isDeepStrictEqual(read(), expected)).catch(() => {})
    t.same(read(), expected, message)
  }
  const leads = (key: string, expected: string[], message: string) => becomes(() => backendsOf(key), expected, message)
  const write = (entry: { kind: keyof typeof configEntryKinds; [field: string]: unknown }, into = parts) =>
    into.configEntries.write(configEntryKinds[entry.kind].parse(entry))
  function addPlainPod(name: string, app: string) {
    const path = corePath('shop', 'pods', name)
    const status = { podIP: '127.1.0.200', conditions: [{ type: 'Ready', status: 'True' }] }
    api.put(path, { metadata: { labels: { app } }, spec: { containers: [] }, status })
    scene.slices.podChanged(path)
  }
  return { ...scene, caller, setLabel, startPod, addPlainPod, planOf, becomes, leads, write }
}

t.test('each port of a Service leads to the port and the pods that Kubernetes has chosen', async t => {
  const { startPod, addService, leads, write, api } = await start(t)
  await write({ kind: 'service-defaults', name: 'api', protocol: 'http' })
  const [first, second, other] = [await startPod('api'), await startPod('api'), await startPod('worker')]
  const [all, one] = [addService('shop', 'api', { ports: twoPorts }), addService('shop', 'one', { selector: { name: second.name } })]
  const at = (...pods: { address: string }[]) => pods.map(each => `${each.address}:20000`).join()
  await leads(`${all}:80`, ['api'], 'the port of the name has its routes and failover')
  await leads(`${all}:9090`, [`9090.port.api tcp at ${at(first, second)}`], 'a further port is a tunnel')
  await leads(`${one}:80`, [`8080.port.api http at ${at(second)}`], 'a Service that selects one pod')
  await leads(`${addService('shop', 'alias', { selector: { app: 'api' } })}:80`, ['api'], 'another Service with the same pods')
  for (const each of [first, other]) each.change({ metadata: { labels: { tier: 'back' } } })
  const both = addService('shop', 'back', { selector: { tier: 'back' } })
  await leads(`${both}:80`, [`8080.port.api http at ${at(first)}`, 'worker'], 'a Service that selects two mesh services')

  first.setReady(false)
  await leads(`${all}:9090`, [`9090.port.api tcp at ${at(second)}`], 'an unready pod gets no calls')
  await leads(`${first.address}:8080`, [`8080.pod.api http at ${at(first)}`], 'its address is still in the mesh')
  await leads(`${first.address}:5005`, ['not captured'], 'a port that no Service targets needs no question')
  await leads(`${other.address}:9090`, ['outside'], 'a port that is in the mesh only at other pods')
  second.change({ metadata: { deletionTimestamp: 'now' } })
  await leads(`${all}:80`, [`8080.pod.api http at ${at(second)}`], 'the last pod serves while it terminates')
  for (const each of [first, second]) each.remove()
  await leads(`${all}:80`, ['api'], 'without pods, the name may fail over')
  await leads(`${all}:9090`, ['unavailable'], 'a further port never falls back to the port of the name, or to plaintext')
  api.put(corePath('shop', 'services', 'api'), { metadata: { labels: { 'consul.hashicorp.com/service-ignore': 'true' } } })
  await leads(`${all}:80`, ['not captured'], 'an ignored Service leaves the mesh')
})

t.test('the last pod gets calls while it terminates, even if its EndpointSlice lags', async t => {
  const { startPod, addService, leads, api } = await start(t)
  const pod = await startPod('api')
  const key = `${addService('shop', 'api')}:80`
  await leads(key, ['api'], 'a ready pod is called by its name')
  api.put(pod.path, { metadata: { deletionTimestamp: 'now' } })
  await leads(key, [`8080.pod.api tcp at ${pod.address}:20000`], 'its name has no healthy instance, so it is called by its address')
  pod.setReady(false)
  await leads(key, ['api'], 'that ends when its readiness probe fails')
})

t.test('the fields of a Service choose among its endpoints, unless the operator routes the name', async t => {
  const { startPod, addService, leads, write, caller, planOf } = await start(t)
  const [first, second] = [await startPod('api'), await startPod('api')]
  const single = ({ address }: { address: string }) => `8080.pod.api tcp at ${address}:20000`
  const add = (name: string, spec: object) => `${addService('shop', name, { selector: { app: 'api' }, ...spec })}:80`
  const sticky = add('sticky', { sessionAffinity: 'ClientIP', sessionAffinityConfig: { clientIP: { timeoutSeconds: 60 } } })
  await leads(sticky, [single(first), single(second)], 'with session affinity, each pod is a backend')
  t.equal(planOf(caller, sticky).names.get(sticky)!.affinityMs, 60_000, 'the timeout is that of the Service')
  for (const each of [caller, second]) each.change({ spec: { nodeName: 'near' } })
  await leads(
    add('local', { internalTrafficPolicy: 'Local' }),
    [`8080.port.api tcp at ${second.address}:20000`],
    'only pods on the node of the caller',
  )
  first.setReady(false)
  const both = `8080.port.api tcp at ${first.address}:20000,${second.address}:20000`
  await leads(add('early', { publishNotReadyAddresses: true }), [both], 'also unready pods')
  await write({ kind: 'service-resolver', name: 'api', failover: { '*': { service: 'spare' } } })
  await leads(sticky, ['api'], 'a failover applies')
})

t.test('pods without a sidecar get calls in the two modes, and never under the label enabled', async t => {
  const { startPod, addPlainPod, addService, leads, setLabel } = await start(t, 'observe')
  addPlainPod('old', 'api')
  const key = `${addService('shop', 'api')}:80`
  await leads(key, ['not captured'], 'before the first sidecar')
  const pod = await startPod('api')
  await leads(key, ['api', 'plaintext 127.1.0.200:8080'], 'during the rollout')
  setLabel('enabled')
  await leads(key, ['api'], 'with the label enabled')
  setLabel('observe')
  pod.remove()
  await leads(key, ['not captured'], 'after the last sidecar')
})

t.test('the label decides the ports, the default and the address of the app, without a restart', async t => {
  const { startPod, addService, planOf, becomes, setLabel, write, api, parts } = await start(t, 'enabled')
  const pod = await startPod('api', { port: 9102, openPorts: [9000] })
  addService('shop', 'api', { ports: [...twoPorts, { name: 'open', port: 9000 }] })
  const view = () => {
    const { app, pod: own, defaultAction, transparent } = planOf(pod).self
    return [`${app!.address}:${app!.port}`, own?.ports, defaultAction, transparent!.isPermissive]
  }
  await becomes(view, ['127.0.0.1:9102', [], 'deny', false], 'enabled opens no further port')
  setLabel('enforce')
  await becomes(view, [`${pod.address}:8080`, [9090], 'deny', false], 'enforce')
  t.same(planOf(pod).self.app!.fallback, { address: '127.0.0.1', sourceAddress: '127.0.0.6' }, 'an app on loopback does not see 127.0.0.1')
  await write({ kind: 'service-defaults', name: 'api', meta: { 'isthmus-source-address': 'host' } })
  await becomes(() => planOf(pod).self.app!.fallback!.sourceAddress, 'host', "the service's source address applies to its pods")
  setLabel('observe')
  await becomes(view, [`${pod.address}:8080`, [9090], 'allow', true], 'observe')

  await write({ kind: 'ingress-gateway', name: 'edge' })
  await write({ kind: 'service-intentions', name: 'api', sources: [{ name: 'banned', action: 'deny' }] })
  const { authorizer } = planOf(pod)
  const allows = (name: string) =>
    authorizer.authorize(authorizer.identify(serviceId(parts.ca.trustDomain, 'east', name))!, undefined).allow
  t.ok(allows('web'), 'a local caller is allowed')
  t.notOk(allows('banned'), 'a denial applies')
  t.notOk(allows('edge'), 'a gateway gains nothing')
  setLabel('enforce')
  await becomes(() => view()[2], 'deny', 'enforce again')
  api.delete('/api/v1/namespaces/shop')
  await becomes(() => view()[3], true, 'the pods of a namespace that has left accept the plaintext of their successors')
})

t.test('without allowObserve, a namespace in the mode observe is enforced', async t => {
  const withoutConsent = await start(t, 'observe', {})
  const pod = await withoutConsent.startPod('api', { port: 8080, isAdopted: true })
  t.match(withoutConsent.planOf(pod).self, { pod: { mode: 'enforce' }, defaultAction: 'deny', transparent: { isPermissive: false } })
  await t.rejects(pod.login(), /allowObserve=true/)
})

t.test('a mesh name leads only to the pods that its Service selects', async t => {
  const { startPod, addService, planOf, becomes, caller, leads } = await start(t, 'enabled')
  const [live, preview] = [await startPod('checkout'), await startPod('checkout')]
  addService('shop', 'checkout')
  preview.change({ metadata: { labels: { app: 'preview' } } })
  const healthy = () =>
    planOf(caller, 'checkout')
      .upstreams.get('checkout')!
      .endpoints.flatMap(each => (each.healthy ? each.address : []))
  await becomes(healthy, [live.address], 'the preview gets no calls to the name')
  t.ok(planOf(preview).self.draining, 'it asks the callers of the name to leave')
  await leads(`${addService('shop', 'preview')}:80`, [`8080.port.checkout tcp at ${preview.address}:20000`], 'its own Service reaches it')
})

t.test('a preview gets no calls to a name without a Service of its own, either', async t => {
  const { startPod, addService, parts, becomes } = await start(t)
  const twoNames = { port: 8080, isPortChosen: true, furtherNames: [{ service: 'orders-partner', port: 9000 }] }
  const pods = [
    await startPod('orders', twoNames),
    await startPod('orders', twoNames),
    await startPod('account'),
    await startPod('account'),
  ]
  const selected = () => pods.map(each => parts.tables.pod(each.address).value!.names.at(-1)!.isSelected)
  t.same(selected(), [true, true, true, true], 'without any Service')
  addService('shop', 'orders', { selector: { name: pods[0]!.name } })
  addService('shop', 'preview', { selector: { name: pods[1]!.name } })
  addService('shop', 'checkout', { selector: { name: pods[2]!.name } })
  await becomes(selected, [true, false, true, false], 'a further name follows the first, and another name follows any Service')
})

t.test('a further name has its own identity and sidecar port', async t => {
  const { startPod, addService, leads, planOf } = await start(t)
  const pod = await startPod('api', { port: 8080, isPortChosen: true, furtherNames: [{ service: 'api-grpc', port: 9090 }] })
  addService('shop', 'api', { ports: twoPorts })
  await leads(`${pod.address}:9090`, [`9090.pod.api-grpc tcp at ${pod.address}:20001`], 'by address')
  t.same(planOf(pod).self.pod!.ports, [], 'the first name does not serve that port, which would bypass its intentions')
})

t.test("a namespace's objects redirect only calls to its own ClusterIPs, and open only its own pods", async t => {
  const { startPod, addService, leads, planOf, api, setLabel } = await start(t)
  setLabel('enforce', 'staging')
  const victim = await startPod('api')
  const own = addService('shop', 'api')
  await startPod('thief', { port: 8080 }, 'staging')
  addService('staging', 'thief', {
    externalIPs: [victim.address, own, '127.3.0.1'],
    ports: [{ port: 8080 }, { name: 'a', port: 80, targetPort: 8080 }],
  })
  const ports = [
    { name: 'http', port: 8080 },
    { name: 'debug', port: 5005 },
  ]
  const handwritten = addService('staging', 'handwritten', { selector: undefined, ports })
  const labels = { 'kubernetes.io/service-name': 'handwritten' }
  api.put(slicePath('staging', 'any'), { metadata: { labels }, addressType: 'IPv4', ports, endpoints: [{ addresses: [victim.address] }] })
  await leads(
    `${handwritten}:8080`,
    [`8080.port.api tcp at ${victim.address}:20000`],
    'handwritten endpoints are called with their identity',
  )
  await leads(`${victim.address}:8080`, [`8080.pod.api tcp at ${victim.address}:20000`], 'the address of a pod is not taken over')
  await leads(`${own}:80`, ['api'], 'nor a ClusterIP')
  await leads('127.3.0.1:8080', ['not captured'], 'nor an outside address')
  t.same(planOf(victim).self.pod!.ports, [], 'no port is opened')
})

t.test('a Service of another partition leads to its exported name, and to no further port', async t => {
  const { addPod, addService, leads, parts, setLabel, write } = await start(t, 'enforce', { partitions: { staging: 'staging' } })
  setLabel('enforce', 'staging')
  await eventually(() => parts.partitions.get('staging') !== undefined)
  const staging = parts.partitions.get('staging')! as typeof parts
  const pod = addPod('staging', 'api')
  pod.setReady(true)
  const address = addService('staging', 'api', { ports: twoPorts })
  await eventually(() => staging.tables.clusterIp('staging', 'api').value?.ports.length === 2)
  await leads(`${address}:80`, ['not captured'], 'before the export')
  await write({ kind: 'exported-services', name: 'staging', services: [{ name: 'api', consumers: [{ partition: 'default' }] }] }, staging)
  await leads(`${address}:80`, ['api?partition=staging'], 'the port of the name')
  await leads(`${pod.address}:8080`, [`8080.pod.api tcp at ${pod.address}:20000`], 'the same port by address')
  await leads(`${address}:9090`, ['not captured'], 'a further port')
  await leads(`${pod.address}:9090`, ['outside'], 'a further port by address')
})

t.test('a record of format 5 leads to its pods until it is replaced', async t => {
  const { startPod, leads, parts, api, cluster } = await start(t, 'enabled')
  const [, second] = [await startPod('api'), await startPod('api')]
  api.failing = /endpointslices/
  api.endWatches(false)
  await eventually(() => !cluster.slices.isCurrent)
  const ports = [{ port: 80, service: 'api', instances: [second.address] }]
  const record = { namespace: 'shop', name: 'one', uid: '1', addresses: ['127.2.0.9'], hosts: [], ports }
  await parts.catalog.change({ ops: [putRecord(keys.clusterIp('shop', 'one'), record)] })
  await leads('127.2.0.9:80', [`api tcp at ${second.address}:20000`], 'only the selected pod')
})

t.test('a restore does not bring back the mode of its backup', async t => {
  const { startPod, setLabel, parts, api, cluster } = await start(t, 'observe')
  const { address } = await startPod('api')
  const mode = () => parts.tables.pod(address).value?.mode
  await eventually(() => mode() === 'observe')
  const archive = await (await parts.backup.save()).archive.toArray()
  setLabel('enforce')
  await eventually(() => mode() === 'enforce')
  // No controller can correct the record afterwards.
  api.failing = /endpointslices/
  api.endWatches(false)
  await eventually(() => !cluster.slices.isCurrent)
  await parts.backup.restore(archive, { keyProof: '', isManagement: true })
  t.equal(mode(), 'enforce')
})

t.test('the network of an address', async t => {
  t.equal(podNetworkOf('10.244.3.17'), '10.244.3')
  for (const each of ['fd00:0:0:1::5', 'fd00::1:0:1:2:3', 'fd00:0:0:1:a:b:c:d']) t.equal(podNetworkOf(each), 'fd00:0:0:1', each)
})
