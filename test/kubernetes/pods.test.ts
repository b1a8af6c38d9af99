// A server follows pods: logins, name ownership, readiness, deletion and admission, also while its watches fail.
import { once } from 'node:events'
import type { IncomingMessage } from 'node:http'
import { request } from 'node:https'
import { text } from 'node:stream/consumers'
import t from 'tap'
import type { KubeObject } from '../../src/kubernetes/api/objects.ts'
import { NameOwners } from '../../src/kubernetes/name-owners.ts'
import { eventually, until } from '../support/until.ts'
import { namesPath, startScene } from './scene.ts'

t.test('a login needs our audience, a live pod, a namespace in the mesh and a name of its own', async t => {
  const { api, parts, addPod } = await startScene(t, { partitions: { other: 'other' } })
  const pod = addPod('shop', 'api')
  api.rotateToken()
  t.match(await pod.login(), { serviceIdentities: [{ serviceName: 'api' }], description: '"pod":"shop/api-1"' })
  await t.rejects(pod.login({ audiences: ['kubernetes'] }), /audience isthmus/)
  await t.rejects(pod.login({ authenticated: false }), /does not accept/)
  await t.rejects(pod.login({ user: { username: 'system:serviceaccount:shop:api' } }), /not bound to a pod/)
  await parts.catalog.register({ node: 'host', address: '127.0.0.1', service: { service: 'db' } })
  for (const [namespace, name, message] of [
    ['staging', 'api', /belongs to the namespace shop/],
    ['staging', 'API', /not a service name/],
    ['staging', 'api-sidecar-proxy', /reserved/],
    ['staging', 'mesh-gateway', /reserved/],
    ['staging', 'db', /in use outside this namespace/],
    ['outside', 'free', /not in the mesh/],
    ['isthmus', 'mesh-gateway', /not in the mesh/],
    ['other', 'free', /another partition/],
  ] as const)
    await t.rejects(addPod(namespace, name).login(), { code: 'permission-denied', message })
  await addPod('staging', 'constructor').login()
  t.same(api.objects.get(namesPath)!['data'], { api: 'shop', constructor: 'staging' })
  const twoNames = addPod('shop', 'web', { port: 8080, furtherNames: [{ service: 'web-admin', port: 9090 }] })
  t.same(
    (await twoNames.login({}, { service: 'web-admin' })).serviceIdentities!.map(each => each.serviceName),
    ['web-admin'],
    'a further name has its own token',
  )
  await t.rejects(twoNames.login({}, { service: 'api' }), /does not have the requested name/)
  api.put(pod.path, { metadata: { uid: 'of its successor' } })
  await t.rejects(pod.login(), /has no sidecar, or has completed/)
})

t.test('of two servers that claim a name at once, one wins', async t => {
  const { client, settings } = (await startScene(t)).cluster
  const owners = () => new NameOwners(client, settings, { recorded: () => undefined, tablesOf: () => undefined })
  for (const name of ['a', 'b', 'c']) {
    const results = await Promise.allSettled(['shop', 'staging'].map(namespace => owners().claim(name, namespace)))
    t.same(results.map(each => each.status).sort(), ['fulfilled', 'rejected'])
  }
})

t.test("an instance follows its pod's state, and the proxy's reports do not override that", async t => {
  const { api, addPod } = await startScene(t)
  const [pod, portless] = [addPod('shop', 'api'), addPod('shop', 'api', {})]
  portless.setReady(true)
  await Promise.all([pod.register(), portless.register()])
  t.equal(pod.status(), 'critical')
  await eventually(() => portless.status() === 'warning')
  for (const status of ['passing', 'critical', 'passing']) {
    pod.setReady(status === 'passing')
    await eventually(() => pod.status() === status)
    await pod.register()
    t.equal(pod.status(), status)
  }
  api.put(pod.path, { metadata: { deletionTimestamp: 'now' } })
  await eventually(() => pod.status() === 'critical')
})

t.test('token and instance go when the pod is deleted, completes, is replaced or loses its name', async t => {
  const { api, parts, addPod } = await startScene(t)
  const kept = await addPod('shop', 'web').login()
  for (const end of [
    (path: string) => api.delete(path),
    (path: string) => api.put(path, { status: { phase: 'Succeeded' } }),
    (path: string) => api.put(path, { metadata: { uid: 'of its successor' } }),
    () => api.put(namesPath, { data: { api: 'staging' } }),
  ]) {
    const pod = addPod('shop', 'api')
    const { secretId } = await pod.login()
    await pod.register()
    end(pod.path)
    await eventually(() => pod.status() === undefined && !parts.acl.tokens.bySecret(secretId))
  }
  t.ok(parts.acl.tokens.bySecret(kept.secretId))
})

t.test('a pod that the watch has not shown yet keeps its token and instance', async t => {
  const { api, parts, addPod } = await startScene(t)
  const known = addPod('shop', 'web')
  await known.register()
  api.isLagging = true
  const unseen = addPod('shop', 'api')
  const { secretId } = await unseen.login()
  await unseen.register()
  api.isLagging = false
  api.delete(known.path)
  await eventually(() => known.status() === undefined)
  t.ok(parts.acl.tokens.bySecret(secretId))
  t.equal(unseen.status(), 'critical')
})

t.test('a watch resumes without a list; after it has expired, only a complete list changes the mirror', async t => {
  const { api, cluster } = await startScene(t)
  for (let i = 0; i < 300; i += 1) api.put(`/things/${i}`)
  const mirror = cluster.mirror<KubeObject>('/things')
  await eventually(() => mirror.isCurrent)
  const deleted: string[] = []
  mirror.onChange((current, former) => current ?? deleted.push(former!.metadata.name))
  api.isLagging = true
  api.delete('/things/1')
  api.endWatches(false)
  await eventually(() => deleted.length > 0)
  t.equal(api.requests.filter(each => each.includes('/things?limit')).length, 2, 'the two pages of the first list')

  api.isLagging = true
  api.delete('/things/2')
  api.put('/things/new')
  api.failing = /continue=250/
  api.endWatches(true)
  await eventually(() => api.failures >= 2)
  t.same(mirror.isCurrent, false, 'the mirror is not current while the list fails')
  t.same(deleted, ['1'], 'an incomplete list deletes nothing')
  api.failing = undefined
  await eventually(() => mirror.isCurrent)
  t.same(deleted, ['1', '2'], 'the complete list reports the missed deletion')
  t.same(mirror.items.size, 299, 'the mirror has all remaining objects')
  t.same(mirror.items.has('new'), true, 'the mirror has the object that was added meanwhile')
})

t.test('a watch waits for Retry-After and then resumes, but lists again after a restore', async t => {
  const { api, cluster } = await startScene(t)
  const mirror = cluster.mirror<KubeObject>('/things')
  await eventually(() => mirror.isCurrent)
  const requests = (part: string) => api.requests.filter(each => each.includes(`/things?${part}`)).length
  const beganMs = performance.now()
  api.retryAfter = 2
  api.endWatches(false)
  await eventually(() => !mirror.isCurrent)
  api.retryAfter = undefined
  api.put('/things/late')
  await eventually(() => mirror.items.has('late'))
  t.ok(performance.now() - beganMs >= 1990, 'the next request waits')
  t.equal(requests('limit=250'), 1, 'the collection is not listed again')
  api.restore(['/things/late'])
  await t.resolves(
    eventually(() => !mirror.items.has('late')),
    'the mirror follows a restored API server',
  )
})

t.test('the webhook claims nothing, refuses what it cannot inject, and renews its certificate', async t => {
  const { api, parts, webhookPort: port } = await startScene(t)
  const review = async (namespace: string, object: unknown = { spec: { serviceAccountName: 'api', containers: [] } }) => {
    const { roots, activeRootId } = parts.ca.roots().value
    const ca = roots.find(each => each.id === activeRootId)!.rootCert
    const sent = request({ host: '127.0.0.1', port, method: 'POST', servername: 'isthmus.isthmus.svc', ca, agent: false })
    const [response] = await once(sent.end(JSON.stringify({ request: { uid: '1', namespace, object } })), 'response')
    return text(response as IncomingMessage)
  }
  t.match(await review('shop'), /"uid":"1","allowed":true.*"patch":/)
  t.equal(api.objects.get(namesPath)!['data'], undefined)
  const owned = (kind: string, name: string) => ({
    metadata: { ownerReferences: [{ kind, name, controller: true }] },
    spec: { containers: [] },
  })
  api.put('/apis/batch/v1/namespaces/shop/jobs/by-hand', owned('CronJob', 'report'))
  const { patch } = JSON.parse(await review('shop', owned('Job', 'by-hand'))).response
  t.match(Buffer.from(patch, 'base64').toString(), '"isthmus.mesh/service":"report"', 'a manual run has the name of its CronJob')
  api.put('/api/v1/namespaces/typo', { metadata: { labels: { 'isthmus.mesh/inject': 'true' } } })
  t.match(await review('typo'), /"allowed":false.*not a value of the label.*observe, enforce/)
  t.match(await review('shop', {}), /"allowed":false/)
  t.equal(await review('..'), 'send an AdmissionReview of a pod\n')
  await parts.ca.rotate()
  t.match(await until('a certificate of the new root', () => review('shop')), /"allowed":true/)
})
