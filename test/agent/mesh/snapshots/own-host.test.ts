/** What the agent of a host changes in snapshots that it got from a server: its own services and checks count as they are now. */
import t from 'tap'
import { keys } from '../../../../src/agent/state/catalog/keys.ts'
import { OwnHost, type SentResource } from '../../../../src/agent/mesh/snapshots/own-host.ts'
import { resourcesFor } from '../../../../src/agent/mesh/snapshots/snapshots.ts'
import { Node } from '../../../../src/mesh/catalog/node.ts'
import type { Endpoints, Self } from '../../../../src/mesh/snapshot/snapshot.ts'
import { eventually } from '../../../support/until.ts'
import { World } from './world.ts'

let server: World
let host: World
let own: OwnHost
t.beforeEach(async () => {
  ;[server, host] = [await World.open(), await World.open()]
  own = new OwnHost(host.tables, 'n1')
  for (const world of [server, host]) {
    await world.meshService('api')
    await world.meshService('web', {
      upstreams: [{ destinationType: 'service', destinationName: 'api', localBindPort: 9001, meshGateway: {} }],
    })
  }
  await server.put(keys.node('n10'), Node.parse({ node: 'n10', address: '10.0.0.10' }))
  const elsewhere = { mode: '', meshGateway: {}, expose: {}, destinationServiceName: 'api' }
  await server.service({ id: 'api-2', service: 'api-sidecar-proxy', kind: 'connect-proxy', port: 22_000, proxy: elsewhere }, 'n10')
})
t.afterEach(() => Promise.all([server.close(), host.close()]))

/** What the server sends to the sidecar of web, and what the sidecar gets of it. */
const sent = (kind: string): SentResource => {
  const resource = resourcesFor('web-sidecar-proxy', server.context).reading.value.find(each => each.kind === kind)!
  return { kind, version: resource.version, text: JSON.stringify(resource) }
}
const valueOf = ({ text }: SentResource) => (JSON.parse(text) as { value: unknown }).value
const healthy = (resource: SentResource) =>
  (valueOf(resource) as Endpoints).endpoints.map(each => `${each.id.split('/')[0]} ${each.healthy}`)

t.test('an instance that fails here is not called, whatever the server says', async t => {
  const before = sent('endpoints')
  t.equal(own.correct(before, true), before)
  await host.check('c', 'critical', 'api-sidecar-proxy')
  t.same(healthy(own.correct(before, true)), ['n1 false', 'n10 true'])
  await server.check('c', 'critical', 'api-sidecar-proxy')
  t.same(own.correct(before, true), sent('endpoints'), 'the server sends the same later, with the same version')
})

t.test('a new instance of this host must be cached at once, unlike other changes of endpoints', async t => {
  const snapshot = () => new Map([['endpoints/api', sent('endpoints')]])
  const before = snapshot()
  const proxy = { mode: '', meshGateway: {}, expose: {}, destinationServiceName: 'api' } as const
  const sidecar = { id: 'api-3', service: 'api-sidecar-proxy', kind: 'connect-proxy', port: 22_001, proxy } as const
  await server.service(sidecar, 'n10')
  t.notOk(own.addsOwnEndpoint(before, snapshot()), 'on another host')
  await server.service(sidecar, 'n1')
  t.ok(own.addsOwnEndpoint(before, snapshot()), 'on this host')
})

t.test("a peer's node of the same name is not this host", async t => {
  own = new OwnHost(host.tables, 'gw0')
  await server.peer('east', 'east.consul')
  await server.importedProxies('east', 'api', [{ wan: '192.0.2.1' }])
  await server.meshService('web', {
    upstreams: [{ destinationType: 'service', destinationName: 'api', destinationPeer: 'east', localBindPort: 9001, meshGateway: {} }],
  })
  for (const isConfirmed of [true, false])
    t.match(valueOf(own.correct(sent('endpoints'), isConfirmed)), { endpoints: [{ address: '192.0.2.1', healthy: true }] })
})

t.test('an instance that recovers is called again: at once while no server answers, else when the server says so', async t => {
  await server.check('c', 'critical', 'api-sidecar-proxy')
  await host.check('c', 'passing', 'api-sidecar-proxy')
  t.same(healthy(own.correct(sent('endpoints'), true)), ['n1 false', 'n10 true'])
  t.same(healthy(own.correct(sent('endpoints'), false)), ['n1 true', 'n10 true'])
})

t.test('a sidecar learns the state and the port of its app, and its end', async t => {
  const before = sent('self')
  t.equal(own.correct(before, false), before)
  await host.meshService('web', { localServicePort: 8001 })
  await host.check('c', 'critical', 'web')
  t.equal(own.correct(before, true), before)
  const { draining, app } = valueOf(own.correct(before, false)) as Self
  t.same(draining, true, 'the sidecar drains while its app is critical')
  t.same(app, { address: '127.0.0.1', port: 8001 }, 'the sidecar gets the new port of its app')
  await host.delete(keys.service('n1', 'web-sidecar-proxy'))
  t.match(valueOf(own.correct(before, false)), { draining: true, deregistered: true })
})

t.test('a gateway that stopped while a server answered, and starts again while none does, is not draining', async t => {
  for (const world of [server, host]) await world.service({ id: 'gw', service: 'gw', kind: 'mesh-gateway', port: 8443 })
  const { version, value } = resourcesFor('gw', server.context).reading.value.find(each => each.kind === 'self')!
  const gone = { ...(value as Self), draining: true, deregistered: true }
  const last = {
    kind: 'self',
    version: `${version}-gone`,
    text: JSON.stringify({ kind: 'self', name: 'gw', version: `${version}-gone`, value: gone }),
  }
  const corrected = own.correct(last, false)
  t.same(corrected.version, version, 'the version is the one from before the deregistration')
  t.same(valueOf(corrected), value, 'the proxy is no longer marked as draining or deregistered')
})

t.test('tells of changes of this host', async t => {
  let changes = 0
  const subscription = own.onChange(() => (changes += 1))
  await host.check('c', 'critical', 'api')
  await eventually(() => changes > 0)
  t.equal(changes, 1)
  subscription.close()
})

t.test('the sidecars of a removed host refuse their callers', async t => {
  own = new OwnHost(host.tables, 'n1', () => true)
  t.match(valueOf(own.correct(sent('self'), false)), { refusesCallers: true })
})
