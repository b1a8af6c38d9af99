// The agent marks the targets of a chain that are drained or stopping, and `why` follows the marks.
import t from 'tap'
import { resourcesFor } from '../../../../src/agent/mesh/snapshots/snapshots.ts'
import { keys } from '../../../../src/agent/state/catalog/keys.ts'
import { explainRoute } from '../../../../src/mesh/explain/why-route.ts'
import { externalSni } from '../../../../src/mesh/names/sni.ts'
import { serviceId } from '../../../../src/mesh/names/spiffe.ts'
import { compile, resourceKey, type SidecarPlan } from '../../../../src/mesh/plan/plan.ts'
import { lastResortMeta } from '../../../../src/mesh/routing/drain.ts'
import { requestFacts } from '../../../../src/mesh/routing/forwarded.ts'
import { east, World } from './world.ts'

let world: World
t.beforeEach(async () => {
  world = await World.open()
  await world.entry({ kind: 'proxy-defaults', name: 'global', config: { protocol: 'http' } })
  await world.meshService('web', {
    upstreams: [{ destinationType: 'service', destinationName: 'api', localBindPort: 9191, meshGateway: {} }],
  })
  await world.meshService('api', {}, 21_001)
  await world.entry({ kind: 'service-intentions', name: 'api', sources: [{ name: 'web', action: 'allow' }] })
  await world.peer('west', east)
  for (const service of ['api', 'db']) {
    const meta = { sni: [externalSni(service, 'us', east)], spiffeId: [serviceId(east, 'dc2', service)] }
    await world.importedProxies('west', service, [{ wan: '192.0.2.1' }], meta)
    await world.importedInstances('west', service, ['passing'])
  }
  await world.entry({ kind: 'service-resolver', name: 'api', failover: { '*': { targets: [{ peer: 'west' }] } } })
})
t.afterEach(() => world.close())

const drain = (peer: string, services?: string[]) => world.put(keys.drain(peer), { peer, services, since: '2027-01-01T00:00:00Z' })

function follow(): { marks: Record<string, string>; targets: string[] } {
  const resources = resourcesFor('web-sidecar-proxy', world.context).reading.value
  const plan = compile(new Map(resources.map(each => [resourceKey(each), each]))) as SidecarPlan
  const { chain } = plan.chains.get('api')!.resource
  const { targets } = explainRoute('api', { ok: true, chain }, plan, requestFacts('GET', '/', []), () => [])
  const marks = [...plan.upstreams.values()].flatMap(({ resource: { peer, lastResort } }) =>
    lastResort ? [[peer || 'local', lastResort]] : [],
  )
  return { marks: Object.fromEntries(marks), targets: targets.map(each => each.name) }
}

function statedByWest(service: string, cause: string): Promise<void> {
  const proxies = world.tables.connectInstances(service, 'west').value
  const marked = proxies.map(each => ({ ...each, service: { ...each.service, meta: { [lastResortMeta]: cause } } }))
  return world.imported('west', `${service}-sidecar-proxy`, marked)
}

t.test('a drain makes only the drained services last resorts', async t => {
  await drain('', ['db'])
  t.strictSame(follow(), { marks: {}, targets: ['api'] })
  await drain('', ['db', 'API'])
  t.strictSame(follow(), { marks: { local: 'drained' }, targets: ['api@west'] })
  await drain('west')
  t.strictSame(follow(), { marks: { local: 'drained', west: 'drained' }, targets: ['api'] }, 'if all are drained, no call moves')
})

t.test("a peer's last-resort mark applies only to that exported service, and only if it is drained or stopping", async t => {
  await statedByWest('db', 'drained')
  await statedByWest('api', 'denies')
  t.strictSame(follow().marks, {})
  await statedByWest('api', 'stopping')
  t.strictSame(follow().marks, { west: 'stopping' })
})

t.test('a service with a stopping instance is a last resort only while it has no other instance', async t => {
  await world.put(keys.stop('api-sidecar-proxy', 'n1', 'api-sidecar-proxy'), { node: 'n1', proxyId: 'api-sidecar-proxy' })
  t.strictSame(follow(), { marks: { local: 'stopping' }, targets: ['api@west'] })
  await world.service({ ...world.tables.connectInstances('api').value[0]!.service, id: 'second', port: 21_002 })
  t.strictSame(follow(), { marks: {}, targets: ['api'] })
})

t.test('a local split takes the calls of a drained peer, unless it denies the caller', async t => {
  await world.delete(keys.configEntry('service-resolver', 'api'))
  await world.entry({ kind: 'service-resolver', name: 'far', redirect: { service: 'api', peer: 'west' } })
  await world.entry({ kind: 'service-splitter', name: 'api', splits: [{ weight: 50 }, { weight: 50, service: 'far' }] })
  await drain('west')
  t.strictSame(follow(), { marks: { west: 'drained' }, targets: ['api'] })
  await world.entry({ kind: 'service-intentions', name: 'api', sources: [{ name: 'web', action: 'deny' }] })
  t.strictSame(follow(), { marks: { local: 'denies', west: 'drained' }, targets: ['api', 'api@west'] })
})
