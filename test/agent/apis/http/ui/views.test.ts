// What the agent does for the web UI: views, previews, and check-and-set of tokens and policies.
import t from 'tap'
import { statusPath, type Status } from '../../../../../src/wire/views/status.ts'
import { viewsPath, type MeshView, type ServiceRow, type ViewsAnswer, type WhatIfAnswer } from '../../../../../src/wire/views/ui-views.ts'
import { call } from '../../../../support/processes.ts'
import { severalServers } from '../../../../support/scenes/several-servers.ts'
import { paymentIntentions, rootToken, startShop } from '../../../../ui/shop-scene.ts'

const { agent, api, register, tokenWith } = await startShop()
t.teardown(() => agent.close())

async function view(key: string, { token = rootToken, version = '', wait = '60s' } = {}) {
  const { views } = await api<ViewsAnswer>(
    'GET',
    `${viewsPath}?wait=${wait}&view=${encodeURIComponent(`${version}:${key}`)}`,
    undefined,
    token,
  )
  return views[key] as { version: string; value?: unknown; error?: { status: number } }
}
const whatif = (change: object, token?: string) => api<WhatIfAnswer>('POST', '/v1/isthmus/whatif', change, token)

t.test('a list waits for a change, and then only the changed rows are sent', async t => {
  const { version } = await view('services')
  t.equal(await view('services', { version, wait: '20ms' }), undefined)
  const waiting = view('services', { version })
  await register(
    'app-2',
    { Service: 'search-sidecar-proxy', Kind: 'connect-proxy', Proxy: { DestinationServiceName: 'search' } },
    'critical',
  )
  const { version: next, ...changes } = await waiting
  t.same(changes, {
    put: [{ id: 'search ', service: 'search', peer: '', kind: 'mesh', instances: 1, healthy: 0, status: 'critical', tags: ['v1'] }],
    removed: [],
  })
  await api('PUT', '/v1/catalog/deregister', { Node: 'app-2', ServiceID: 'search' })
  t.match(await view('services', { version: next }), { removed: ['search '] })
  t.match(await view('services', { version }), { removed: ['search '] }, 'also for a reader that missed a change')
  t.type((await view('services', { version: 'of-another-server' })).value, Array)
})

t.test('a change of a check alone reaches the views that show it', async t => {
  for (const [i, key] of ['services', 'health', 'nodes', 'node?name=app-0', 'instances?name=ledger'].entries()) {
    const waiting = view(key, { version: (await view(key)).version, wait: '50s' })
    await register('app-0', { Service: 'ledger', Tags: ['v1'] }, i % 2 === 0 ? 'critical' : 'passing')
    t.ok(await waiting, key)
  }
})

t.test('a token without permissions learns nothing, also of views that another token has just read', async t => {
  const refused = [
    'topology?name=web',
    'chain?name=web',
    'partners',
    'peers',
    'peer?name=west',
    'entry?kind=service-intentions&name=ledger',
    'why?source=web&destination=ledger',
    'key?name=shop/limits.json',
    'audit',
    'tokens',
    'policies',
  ]
  const filtered = ['health', 'traffic', 'mesh', 'services', 'instances?name=web', 'nodes', 'node?name=app-1', 'entries', 'keys']
  const names = /app-\d|web|payments|catalog|shop\//
  for (const key of refused) t.same([(await view(key)).error, (await view(key, { token: '' })).error?.status], [undefined, 403], key)
  for (const key of filtered) {
    t.match(JSON.stringify((await view(key)).value), names, key)
    t.notMatch(JSON.stringify((await view(key, { token: '' })).value), names, key)
  }
  t.notMatch(JSON.stringify(await view('tokens')), rootToken, 'no view has secrets')
})

t.test('the status has the last calls only of services that the token may read, and a proxy reports only its own', async t => {
  const { SecretID: token } = await tokenWith('status', 'mesh = "read" peering = "read" service "web" { policy = "write" }')
  await register('app-0', { Service: 'reporter', Kind: 'connect-proxy', Proxy: { DestinationServiceName: 'web' } })
  const body = { sightings: [], peerCalls: [{ service: 'ledger', peer: 'west', remote: 'shop', isInbound: true, ageMs: 0 }] }
  const report = (as: string) => api('PUT', '/v1/internal/isthmus/observed/reporter?proxy-node=app-0', body, as)
  const west = async (as: string) => (await api<Status>('GET', statusPath, undefined, as)).Partners.find(each => each.Name === 'west')!
  await report(token)
  t.equal((await west(rootToken)).LastCall, '', "a report of another service's call is ignored")
  await report(rootToken)
  t.match((await west(rootToken)).LastCall, /^20/)
  t.equal((await west(token)).LastCall, '', 'the call is hidden')
  await api('PUT', '/v1/catalog/deregister', { Node: 'app-0', ServiceID: 'reporter' })
})

t.test('a waiting request follows the policy of its token, and ends with the token', async t => {
  const rules = (name: string) => `service "${name}" { policy = "read" } node_prefix "" { policy = "read" }`
  const { SecretID: token, AccessorID, policyId } = await tokenWith('one', rules('payments'))
  t.notMatch(JSON.stringify((await view('topology?name=payments', { token })).value), /checkout|ledger|web/)
  const waiting = view('services', { token, version: (await view('services', { token })).version })
  await api('PUT', `/v1/acl/policy/${policyId}`, { Name: 'one', Rules: rules('ledger') })
  const { value, version } = await waiting
  t.same(
    (value as ServiceRow[]).map(row => row.service),
    ['ledger'],
  )
  await Promise.all([t.rejects(view('services', { token, version }), /403 ACL not found/), api('DELETE', `/v1/acl/token/${AccessorID}`)])
})

t.test('the overview counts the services that the list shows', async t => {
  const { SecretID: token } = await tokenWith('no-nodes', 'service "payments" { policy = "read" }')
  t.same((await view('services', { token })).value, [])
  t.match((await view('health', { token })).value, { services: 0 })
  t.match((await view('cluster', { token })).value, { unreadable: ['key', 'intention', 'service', 'node'] })
})

t.test('a server that does not lead has the same views', async t => {
  const cluster = await severalServers()
  t.teardown(() => cluster.close())
  await cluster.start('s1')
  const port = Number(new URL((await cluster.start('s2')).url).port)
  const keys = async (version: string) =>
    ((await call(port, `${viewsPath}?view=${version}:keys`, { timeoutMs: 60_000 })).json as ViewsAnswer).views['keys']!
  const waiting = keys((await keys('')).version)
  await call(port, '/v1/kv/new', { method: 'PUT', body: '' })
  t.match(await waiting, { value: ['new'] })
})

t.test('bad views get an error of their own', async t => {
  for (const key of ['constructor', 'entry?kind=x', 'keys?%zz', 'why']) t.equal((await view(key)).error?.status, 400, key)
  const many = Array.from({ length: 201 }, (_, i) => `view=:v${i}`).join('&')
  await t.rejects(api('GET', `${viewsPath}?${many}`), /400 Name 1 to 200 views/)
})

t.test('a preview lists the calls that change, also through a route, and stores nothing', async t => {
  const calls = ({ Changed }: WhatIfAnswer) =>
    [...new Set(Changed.map(each => `${each.Source} ${each.Destination} ${each.Before.Verdict} ${each.After.Verdict}`))].sort()
  const allow = { Kind: 'service-intentions', Name: 'search', Sources: [{ Name: 'web', Action: 'allow' }] }
  t.same(calls(await whatif({ Write: [allow] })), ['web catalog deny allow', 'web search deny allow'])
  await t.rejects(api('GET', '/v1/config/service-intentions/search'), /404/)
  t.ok(
    calls(await whatif({ Delete: [{ Kind: 'exported-services', Name: 'default' }] })).includes('billing@west payments allow unreachable'),
  )
  t.equal((await whatif({ Write: [paymentIntentions] })).ChangedCount, 0)
  await t.rejects(whatif({ Write: [allow] }, ''), /403 .*intention:write/)
  await t.rejects(whatif({ Write: [{ ...allow, Sources: [{ Name: 'web', Action: 'maybe' }] }] }), /400 .*Action/)
  await t.rejects(whatif({}), /400 Name 1 to 16/)
})

t.test('with ?cas=, a token or policy that has changed is not overwritten', async t => {
  const { AccessorID, policyId } = await tokenWith('cas', '')
  for (const path of [`/v1/acl/token/${AccessorID}`, `/v1/acl/policy/${policyId}`]) {
    const read = await api<{ ModifyIndex: number }>('GET', path)
    const write = (Description: string) => api('PUT', `${path}?cas=${read.ModifyIndex}`, { ...read, Description })
    await write('first')
    await t.rejects(write('second'), /409 .* was changed in the meantime/)
    t.match(await api('GET', path), { Description: 'first' })
  }
})

t.test('other views do not wait for the first list of a large catalog', async t => {
  await api('PUT', '/v1/catalog/register', { Node: 'large', Address: '127.0.0.1' })
  for (let from = 0; from < 2000; from += 100) {
    const services = Array.from({ length: 100 }, (_, i) => ({ ID: `large-${from + i}`, Service: `large-${i}` }))
    await api(
      'PUT',
      '/v1/txn',
      services.map(Service => ({ Service: { Verb: 'set', Node: 'large', Service } })),
    )
  }
  // A key that no earlier test has read.
  const key = 'services?large'
  const { views } = await api<ViewsAnswer>('GET', `${viewsPath}?view=:cluster&view=${encodeURIComponent(`:${key}`)}`)
  t.same(Object.keys(views), ['cluster'])
  const rows = (await view(key)).value as ServiceRow[]
  t.equal(rows.filter(row => row.service.startsWith('large-') && row.instances === 20).length, 100)
})

t.test('the graph of a large mesh is bounded, keeps its peers, and has any service on request', async t => {
  const Upstreams = Array.from({ length: 300 }, (_, i) => ({ DestinationName: `leaf-${i}`, LocalBindPort: 9000 + i }))
  await register('app-0', { Service: 'hub-proxy', Kind: 'connect-proxy', Proxy: { DestinationServiceName: 'hub', Upstreams } })
  const mesh = async (search: string) => (await view(`mesh?name=${search}`)).value as MeshView
  const whole = await mesh('')
  t.same(whole.nodes.length, 40, 'the graph is limited to 40 nodes')
  t.same(whole.services > 300, true, 'the total counts the services that are not drawn')
  t.ok(whole.edges.some(({ from, to }) => from === 'peer west caller' && to === 'service payments'))
  t.same(
    (await mesh('LEAF-29')).nodes.map(({ name, hidden }) => [name, hidden]),
    [
      ['hub', 299],
      ['leaf-29', 0],
    ],
  )
})
