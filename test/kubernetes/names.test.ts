// Every pod gets a name: that of its workload by default, and a qualified one instead of another's.
import t from 'tap'
import type { PodTemplate } from '../../src/kubernetes/api/objects.ts'
import { PodNames } from '../../src/kubernetes/inject/pod-names.ts'
import { isQualifiedForAnother, nameProblem, qualifiedName, workloadOf } from '../../src/kubernetes/service-names.ts'
import { configEntryKinds, type ConfigEntryKind } from '../../src/mesh/config/config-entry.ts'
import { eventually } from '../support/until.ts'
import { namesPath, startScene } from './scene.ts'

t.test("a workload's name is the same for all of its pods", async t => {
  const of = (metadata: PodTemplate['metadata'] & object) => workloadOf({ metadata, spec: { containers: [] } })
  const owned = (kind: string, name: string, labels = {}) =>
    of({ name: 'pod', labels, ownerReferences: [{ kind, name, controller: true }] })
  t.equal(owned('ReplicaSet', 'web-5d4f8', { 'pod-template-hash': '5d4f8' }), 'web', 'Deployment')
  t.equal(owned('StatefulSet', 'db'), 'db', 'StatefulSet')
  t.equal(owned('Job', 'report-29975040'), 'report', 'CronJob')
  t.equal(owned('Job', 'migrate-2'), 'migrate-2', 'Job')
  t.equal(of({ generateName: 'task-' }), 'task', 'a pod without an owner')
})

t.test('a qualified name is valid, unique, and free only for its namespace', async t => {
  const names = ['cache', 'a.b', 'ab', 'A_b', 'x-in-ns-a', 'x-in-ns', 'x', 'a--b', 'n'.repeat(200), 'n'.repeat(201), 'consul']
  const namespaces = ['a', 'in-ns-a', 'ns-a', 'a--b', 'sidecar-proxy', 'a-sidecar-proxy', 'a'.repeat(31), 'a'.repeat(63)]
  const all = names.flatMap(name => namespaces.map(namespace => ({ namespace, name: qualifiedName(name, namespace) })))
  t.equal(qualifiedName('cache', 'staging'), 'cache-in-ns-staging')
  t.equal(new Set(all.map(each => each.name)).size, all.length, 'no two are equal')
  t.same(
    all.filter(({ name }) => nameProblem(name) ?? /--|_/.test(name)),
    [],
    'all are valid names of services and of resources',
  )
  const claimants = (name: string) => namespaces.filter(each => !isQualifiedForAnother(name, each))
  t.same(
    all.filter(({ name, namespace }) => claimants(name).join() !== namespace),
    [],
    'each has one claimant',
  )
})

t.test("a pod never takes another's name or access", async t => {
  const { parts, cluster, addPod, apply } = await startScene(t)
  const podNames = new PodNames(cluster)
  const choose = (name: string, namespace: string, isDerived = false) => podNames.choose({ name, isDerived }, namespace, false)
  const write = (entry: { kind: ConfigEntryKind; [field: string]: unknown }) =>
    parts.configEntries.write(configEntryKinds[entry.kind].parse(entry))

  t.same(choose('store', 'shop', true), { service: 'store' }, 'a free name is kept')
  t.match(choose('store', 'staging', true), { service: 'store-in-ns-staging' }, 'also before the first pod has logged in')
  await addPod('shop', 'cache').login()
  await write({
    kind: 'service-intentions',
    name: 'vault',
    sources: [
      { name: 'cache', action: 'deny' },
      { name: 'billing', action: 'allow' },
    ],
  })
  await eventually(() => cluster.names.owns('cache', 'shop') && cluster.pods.items.size === 1)
  t.match(
    choose('cache', 'staging'),
    { service: 'cache-in-ns-staging', notice: /belongs to the namespace shop; the denials of cache at vault do not apply/ },
    "another namespace's name is qualified, and the denials that it escapes are named",
  )
  await t.rejects(addPod('shop', 'cache-in-ns-staging').login(), /reserved for the namespace that it names/)
  await t.resolves(addPod('staging', 'cache-in-ns-staging').login())
  t.match(choose('cache', 'shop', true), { notice: /another workload is called cache/ }, 'a derived name does not join another workload')

  t.match(choose('vault', 'shop', true), { notice: /service-intentions\/vault mentions vault/ }, 'a derived name inherits no entry')
  t.same(choose('vault', 'shop'), { service: 'vault' }, 'a chosen name does')
  await apply('shop', 'serviceintentions/api', { destination: { name: 'api' }, sources: [{ name: 'web', action: 'allow' }] })
  t.same(choose('web', 'shop', true), { service: 'web' }, "the namespace's own rules are meant for its workloads")

  await write({ kind: 'proxy-defaults', name: 'global', config: { protocol: 'http' } })
  const toBilling = (pathPrefix: string) => [{ match: { http: { pathPrefix } }, destination: { service: 'billing' } }]
  await write({ kind: 'service-resolver', name: 'redirected', redirect: { service: 'billing' } })
  await write({ kind: 'service-splitter', name: 'split', splits: [{ weight: 100, service: 'billing' }] })
  await write({ kind: 'service-router', name: 'routed', routes: toBilling('/') })
  await write({ kind: 'service-router', name: 'partly', routes: toBilling('/admin') })
  for (const alias of ['redirected', 'split', 'routed']) {
    t.equal(choose(alias, 'shop').service, `${alias}-in-ns-shop`, `the alias ${alias} is not taken over`)
    await t.rejects(addPod('shop', alias).login(), /in use outside this namespace/)
  }
  t.same(choose('partly', 'shop'), { service: 'partly' }, 'a service with a router is no alias')
})

t.test('a name that someone else has given access needs a reservation', async t => {
  const { api, parts, cluster, addPod, apply } = await startScene(t)
  const write = (entry: { kind: ConfigEntryKind; [field: string]: unknown }, to = parts.configEntries) =>
    to.write(configEntryKinds[entry.kind].parse(entry))
  const allow = (name: string, more = {}) => ({ name, action: 'allow', ...more })
  await parts.partitions.records.create('team', '')
  await write({
    kind: 'service-intentions',
    name: 'vault',
    sources: [allow('billing'), allow('free', { peer: 'west' }), { name: 'free', action: 'deny' }],
  })
  await write(
    { kind: 'service-intentions', name: 'db', sources: [allow('report', { partition: 'default' }), allow('free')] },
    parts.partitions.get('team')!.configEntries,
  )
  await write({ kind: 'imported-services', name: 'west', services: [{ name: 'stock', callers: ['orders'] }] })
  await write({ kind: 'sameness-group', name: 'all', includeLocal: true })
  await apply('shop', 'serviceintentions/api', {
    destination: { name: 'api' },
    sources: [allow('web'), allow('cart', { samenessGroup: 'all' })],
  })
  for (const name of ['billing', 'report', 'orders', 'web', 'cart']) {
    t.equal(new PodNames(cluster).choose({ name, isDerived: false }, 'staging', true).service, `${name}-in-ns-staging`)
    await t.rejects(addPod('staging', name).login(), /has access by .*isthmus-names/, `a pod cannot log in as ${name}`)
  }
  t.match(await apply('staging', 'servicedefaults/billing', {}), /^False .*has access by/, 'a resource cannot claim it either')
  await t.resolves(addPod('staging', 'free').login(), 'a denial, or a caller of another cluster or partition, is no access')
  for (const name of ['web', 'cart']) t.equal(cluster.names.refusal(name, 'shop'), undefined, `its own rule leaves ${name} to a namespace`)
  api.put(namesPath, { data: { billing: 'staging' } })
  await eventually(() => cluster.names.owns('billing', 'staging'))
  await t.resolves(addPod('staging', 'billing').login(), 'a reserved name works')
})

t.test('a pod with a qualified name gets an event', async t => {
  const { api, addPod } = await startScene(t)
  addPod('shop', 'api')
  const { name } = addPod('shop', 'db-in-ns-shop', { notice: 'the reason' })
  const events = () => [...api.objects].flatMap(([path, event]) => (path.startsWith('/api/v1/namespaces/shop/events/') ? event : []))
  await eventually(() => events().length > 0)
  t.has(events(), [{ type: 'Warning', message: 'the reason', involvedObject: { name } }])
})
