// A caller skips a peer whose terms list no share for it, but only while another target admits it.
import t from 'tap'
import { resourcesFor } from '../../../../src/agent/mesh/snapshots/snapshots.ts'
import { keys } from '../../../../src/agent/state/catalog/keys.ts'
import { PreparedQuery } from '../../../../src/mesh/catalog/prepared-query.ts'
import { explainRoute } from '../../../../src/mesh/explain/why-route.ts'
import { externalSni } from '../../../../src/mesh/names/sni.ts'
import { serviceId } from '../../../../src/mesh/names/spiffe.ts'
import { compile, resourceKey, type SidecarPlan } from '../../../../src/mesh/plan/plan.ts'
import { requestFacts } from '../../../../src/mesh/routing/forwarded.ts'
import type { Grant, KnownTerms } from '../../../../src/mesh/sharing/terms.ts'
import { east, World } from './world.ts'

const domains = { west: east, north: 'cccccccc-0000-0000-0000-000000000003.consul' }
type Peer = keyof typeof domains

let world: World
t.beforeEach(async () => {
  world = await World.open()
  await world.entry({ kind: 'proxy-defaults', name: 'global', config: { protocol: 'http' } })
  await world.entry({ kind: 'sameness-group', name: 'shop', defaultForFailover: true, members: [{ peer: 'west' }, { peer: 'north' }] })
  await dial('service')
  for (const [peer, domain] of Object.entries(domains)) {
    await world.peer(peer, domain)
    const meta = { sni: [externalSni('api', 'us', domain)], spiffeId: [serviceId(domain, 'dc2', 'api')] }
    await world.importedProxies(peer, 'api', [{ wan: '192.0.2.1' }], meta)
    await world.importedInstances(peer, 'api', ['passing'])
  }
})
t.afterEach(() => world.close())

const dial = (destinationType: string) =>
  world.meshService('web', { upstreams: [{ destinationType, destinationName: 'api', localBindPort: 9191, meshGateway: {} }] })
const granting = (grant: Partial<Grant>): KnownTerms => ({
  grants: [{ service: 'api', protocol: 'http', caller: 'web', ...grant }],
  ended: [],
})
const denying = granting({ caller: 'cron' })
const setTerms = (peer: Peer, terms: KnownTerms | undefined) =>
  world.put(keys.peering(peer), { ...world.tables.peering(peer).value, terms })

function plan(): SidecarPlan {
  const resources = resourcesFor('web-sidecar-proxy', world.context).reading.value
  return compile(new Map(resources.map(each => [resourceKey(each), each]))) as SidecarPlan
}

/** Follows a request through the caller's plan, as `why` does. Lists only the targets that can be dialled. */
function follow(path = '/'): { targets: string[]; details: string[] } {
  const plans = plan()
  const { chain } = plans.chains.get('api')!.resource
  const { steps, targets } = explainRoute('api', { ok: true, chain }, plans, requestFacts('GET', path, []), () => [])
  return { targets: targets.flatMap(each => (each.plan?.picker.size ? each.name : [])), details: steps.flatMap(each => each.details ?? []) }
}

t.test('a member is skipped only if complete terms have no grant for the caller', async t => {
  const cases: [string, KnownTerms | undefined, Peer][] = [
    ['a grant for another caller', denying, 'north'],
    ['a grant of another service', granting({ service: 'db' }), 'north'],
    ['a wildcard that excepts the caller', granting({ caller: '*', exceptExpired: ['web'] }), 'north'],
    ['a grant for the caller', granting({ service: 'API' }), 'west'],
    ['a grant for some requests', granting({ requests: [{ path: '/v1' }], dependsOnRoute: true }), 'west'],
    ['a wildcard', granting({ caller: '*' }), 'west'],
    ['partial terms', { ...denying, isPartial: true }, 'west'],
    ['no terms', undefined, 'west'],
  ]
  for (const [what, terms, peer] of cases) {
    await setTerms('west', terms)
    t.same(follow().targets, [`api@${peer}`], what)
  }
})

t.test('why says that the member is skipped, and for what reason', async t => {
  await setTerms('west', denying)
  t.same(follow().details.slice(1, 3), ['skips api@west (west lists no share for this caller)', 'uses api@north'])
})

t.test('the peer decides if no other target admits the caller and is healthy', async t => {
  await setTerms('west', denying)
  await setTerms('north', denying)
  t.same(follow().targets, ['api@west'], 'the other member denies, too')
  await setTerms('north', granting({}))
  await world.importedInstances('north', 'api', ['critical'])
  t.same(follow().targets, ['api@west'], 'the other member is down')
})

t.test('a route that names the peer reaches it while a failover skips it', async t => {
  await setTerms('west', denying)
  const routes = [{ match: { http: { pathPrefix: '/west' } }, destination: { peer: 'west' } }]
  await world.entry({ kind: 'service-router', name: 'api', routes })
  t.same(follow('/west').targets, ['api@west'], 'the route')
  t.same(follow().targets, ['api@north'], 'the failover')
})

t.test('a split whose peer denies the caller keeps its own weight, and gets no weight of other splits', async t => {
  await setTerms('west', denying)
  await world.entry({ kind: 'service-resolver', name: 'api' })
  await world.entry({ kind: 'service-splitter', name: 'api', splits: [{ weight: 50 }, { weight: 50, peer: 'west' }] })
  t.same(follow(), { targets: ['api@west'], details: ['skips api@west (west lists no share for this caller)'] })
})

t.test('a prepared query skips the member, too', async t => {
  const id = '0c5f8bd5-5dc9-4a1c-8d3c-1e2b4f4f9d41'
  await world.put(keys.query(id), PreparedQuery.parse({ id, name: 'api', service: { service: 'api', samenessGroup: 'shop' } }))
  await dial('prepared_query')
  await setTerms('west', denying)
  t.equal(plan().upstreams.get('query api')!.resource.peer, 'north')
})
