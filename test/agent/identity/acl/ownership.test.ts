/** A token for one service changes nothing of other services or of the node, whichever id it names and by whichever endpoint. */
import { once } from 'node:events'
import { createServer, type ServerResponse } from 'node:http'
import type { AddressInfo } from 'node:net'
import t, { type Test } from 'tap'
import { agentWithHttp } from '../../../support/scenes/agent-parts.ts'
import { call } from '../../../support/processes.ts'
import { root, withTokens } from '../../../support/test-tokens.ts'
import { accessScene, root as rootOfCluster } from '../../client/access-scene.ts'

const rules = 'service_prefix "other" { policy = "write" }'
type Request = [path: string, body?: unknown]
type Put = (...request: Request) => Promise<number>

const setUp: Request[] = [
  ['agent/service/register', { Name: 'pay', Port: 1, Check: { TTL: '1h' } }],
  ['agent/service/register', { Name: 'db-sidecar-proxy', Kind: 'connect-proxy', Port: 2, Proxy: { DestinationServiceName: 'db' } }],
  ['agent/check/register', { ID: 'disk', Name: 'disk', TTL: '1h' }],
  ['agent/check/register', { ID: 'service:other-sidecar-proxy:2', Name: 'of pay', ServiceID: 'pay', TTL: '1h' }],
  ['agent/maintenance?enable=true'],
  ['agent/service/maintenance/pay?enable=true'],
]
const checkIds = ['service:pay', 'disk', '_node_maintenance', '_service_maintenance:pay', 'serfHealth']

const atAgent: Request[] = [
  ...checkIds.flatMap((CheckID): Request[] => [
    ['agent/service/register', { Name: 'other', Check: { CheckID, TTL: '1h' } }],
    ['agent/service/register', { Name: 'other', Checks: [{ TTL: '1h' }, { CheckID, TTL: '1h' }] }],
    ['agent/service/register', { Name: 'other', Connect: { SidecarService: { Check: { CheckID, TTL: '1h' } } } }],
    ['agent/check/register', { ID: CheckID, Name: 'x', ServiceID: 'other', TTL: '1h' }],
    ['agent/check/register', { Name: CheckID, ServiceID: 'other', TTL: '1h' }],
  ]),
  // The ids of checks that are not written out.
  ['agent/service/register', { Name: 'other', Connect: { SidecarService: {} } }],
  ...['pay', 'consul'].map((ID): Request => ['agent/service/register', { ID, Name: 'other' }]),
]

const Node = 'alpha'
const inCatalog: Request[] = checkIds.flatMap((CheckID): Request[] => {
  const Service = { Service: 'other' }
  const Check = { Node, CheckID, ServiceID: 'other', Status: 'passing' }
  return [
    ['catalog/register', { Node, SkipNodeUpdate: true, Check }],
    ['catalog/register', { Node, SkipNodeUpdate: true, Service, Checks: [{ Name: CheckID, ServiceID: 'other' }] }],
    ['catalog/deregister', { Node, CheckID }],
    ['txn', [{ Check: { Verb: 'set', Check } }]],
    ['txn', [{ Check: { Verb: 'delete', Check } }]],
    ['txn', [{ Service: { Verb: 'set', Node, Service } }, { Check: { Verb: 'set', Check } }]],
  ]
})

async function tryAll(t: Test, requests: Request[], asRoot: Put, asOther: Put, state: () => Promise<unknown>): Promise<void> {
  for (const request of setUp) t.equal(await asRoot(...request), 200)
  const before = await state()
  t.equal(await asOther('agent/service/register', { Name: 'other' }), 200)
  const taken: Request[] = []
  for (const request of requests) if ((await asOther(...request)) !== (request[0] === 'txn' ? 409 : 403)) taken.push(request)
  t.same(taken, [])
  t.equal(await asOther('agent/service/register', { ID: 'db', Name: 'other' }), 200)
  for (const id of ['other', 'db']) t.equal(await asOther(`agent/service/deregister/${id}`), 200)
  t.same(await state(), before)
}

async function serverScene(t: Test) {
  const agent = await agentWithHttp({ grpc: false })
  t.teardown(() => agent.close())
  await withTokens(agent).set('other', rules)
  const ask = (token: string, method: string, path: string, body?: unknown) =>
    call(agent.server.port, `/v1/${path}`, { method, body, headers: { 'X-Consul-Token': token } })
  const put =
    (token: string): Put =>
    async (...request) =>
      (await ask(token, 'PUT', ...request)).status
  return { asRoot: put(root), asOther: put('other'), get: async (path: string) => (await ask(root, 'GET', path)).json }
}

t.test('at a server', async t => {
  const { asRoot, asOther, get } = await serverScene(t)
  const state = () => Promise.all(['agent/checks', 'agent/services', `health/node/${Node}`, `catalog/node/${Node}`].map(get))
  await tryAll(t, [...atAgent, ...inCatalog], asRoot, asOther, state)
})

t.test('at the agent of another host', async t => {
  const { request, token } = await accessScene(t)
  const put =
    (secret: string): Put =>
    async (path, body) =>
      (await request(`/v1/${path}`, secret, 'PUT', body)).status
  const state = () => Promise.all(['checks', 'services'].map(each => request(`/v1/agent/${each}`, rootOfCluster)))
  await tryAll(t, atAgent, put(rootOfCluster), put((await token(rules)).secretId), state)
})

t.test('a check that has the id of a maintenance mode does not keep it off', async t => {
  const { asRoot, asOther, get } = await serverScene(t)
  const Checks = ['_node_maintenance', '_service_maintenance:pay'].map(CheckID => ({ CheckID, TTL: '1h', Status: 'passing' }))
  t.equal(await asOther('agent/service/register', { Name: 'other', Checks }), 200)
  for (const request of setUp) await asRoot(...request)
  t.has(await get('agent/checks'), {
    _node_maintenance: { ServiceID: '', Status: 'critical' },
    '_service_maintenance:pay': { ServiceID: 'pay', Status: 'critical' },
  })
})

t.test('an id that is taken while a registration waits for its first result stays with its owner', async t => {
  const { asRoot, asOther, get } = await serverScene(t)
  const app = createServer().listen(0, '127.0.0.1')
  const taken = once(app, 'request').then(async ([, response]) => {
    await asRoot(...setUp[0]!)
    ;(response as ServerResponse).end()
  })
  t.teardown(() => app.close().closeAllConnections())
  await once(app, 'listening')
  await asOther('agent/service/register', { Name: 'other' })
  const Check = { CheckID: 'service:pay', HTTP: `http://127.0.0.1:${(app.address() as AddressInfo).port}/`, Interval: '1h' }
  await Promise.all([asOther('agent/service/register', { Name: 'other', Check }), taken])
  t.has(await get('agent/checks'), { 'service:pay': { ServiceID: 'pay' } })
})
