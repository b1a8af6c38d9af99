// A share holds where its name is routed, redirected or fails over to another service: for a peer and a guest, through real proxies.
import { once } from 'node:events'
import { createServer, get } from 'node:http'
import { connect, createServer as createTcpServer, type AddressInfo } from 'node:net'
import { text } from 'node:stream/consumers'
import t from 'tap'
import { freePorts } from '../../support/free-ports.ts'
import { loggedIn, loginProvider, requiresLogin } from '../../support/jwt-login.ts'
import { domain, startGuestScene } from '../../support/scenes/guest-scene.ts'
import { issue } from '../../support/partner-pki.ts'
import { call, ClusterProcess, until } from '../../support/processes.ts'
import { eastName, exchange, peer, registerWeb, westName } from '../../support/scenes/two-clusters.ts'

t.setTimeout(240_000)
const second = createServer((request, response) => (request.url === '/hold' ? response.write('begun') : response.end('second')))
const echo = createTcpServer({ allowHalfOpen: true }, socket => socket.on('error', () => {}).pipe(socket))
for (const app of [second, echo]) await once(app.listen(0, '127.0.0.1').unref(), 'listening')
const [secondPort, echoPort] = [second, echo].map(app => (app.address() as AddressInfo).port) as [number, number]
const [scene, east] = await Promise.all([startGuestScene([], {}, { apps: { db: echoPort } }), ClusterProcess.startInsecure('east')])
t.teardown(() => Promise.all([scene.stop(), east.stop()]).then(() => second.closeAllConnections()))
const { west } = scene
const [apiPort, aliasPort] = (await freePorts(2)) as [number, number]
const billing = issue('billing')
await peer({ east, west })
await registerWeb(east, [
  { DestinationName: 'api', DestinationPeer: westName, LocalBindPort: apiPort },
  { DestinationName: 'alias', DestinationPeer: westName, LocalBindPort: aliasPort },
])
await Promise.all([
  // The name api_v2 does not fit into a guest's host name, so guests reach it only through api.
  west.proxy('second', 'sidecar', '--as', 'api_v2', '--port', String(secondPort), '--protocol', 'http', '--drain-time', '0'),
  east.proxy('web', 'sidecar', '--for', 'web', '--drain-time', '0'),
  scene.must(`guest create acme --domain ${domain} --caller billing=@${scene.file(billing.cert)}`),
])

const [web, other] = [`web@${eastName}`, `other@${eastName}`]
const partners = [web, 'billing@acme']
const unshare = (service: string, callers: string[]) => scene.must(`unshare ${service} --with ${callers.join()}`)
const share = async (Services: string[], Callers: string[], terms = {}) =>
  (await west.api('PUT', '/v1/isthmus/shares', { Services, Callers, ...terms })).json as any
const write = (Kind: string, Name: string, fields: object) => west.api('PUT', '/v1/config', { Kind, Name, ...fields })
/** Returns what the peer and the guest get: the app that responds, or the status. */
async function answers(path: string): Promise<string> {
  const all = await Promise.all([
    call(apiPort, path).then(each => ({ ...each, body: each.text })),
    scene.call('api--acme', billing, { path }),
  ])
  return all.map(({ status, body }) => (status !== 200 ? status : body === 'second' ? 'api_v2' : 'api')).join()
}
const reach = (expected: string) => until(`both partners get ${expected}`, async () => (await answers('/v1')) === `${expected},${expected}`)
/** The peer's sidecar uses its connections in turn, and those of a former route end only a moment after the change. */
const reachOnly = (expected: string) =>
  until(`all connections lead to ${expected}`, async () => {
    for (let i = 0; i < 12; i++) if ((await answers('/v1')) !== `${expected},${expected}`) return false
    return true
  })
const verdict = async (path: string) =>
  ((await west.api('GET', `/v1/isthmus/why?source=${web}&destination=api&path=${path}`)).json as any).Verdict

// Other callers keep the exports in place, so that only intentions can refuse a call.
await share(['api'], [other, 'other@acme'])
await west.api('PUT', '/v1/config', loginProvider)

const routings = {
  'service-router': { Routes: [{ Match: { HTTP: { PathPrefix: '/' } }, Destination: { Service: 'api_v2' } }] },
  'service-resolver': { Redirect: { Service: 'api_v2' } },
}
for (const [kind, fields] of Object.entries(routings))
  await t.test(`the paths and the revocation of a share hold across a ${kind}`, async t => {
    await share(['api'], partners, { Paths: ['/v1', '/hold'] })
    await reach('api')
    const { stderr } = await scene.must(`config write ${scene.file(JSON.stringify({ Kind: kind, Name: 'api', ...fields }))}`)
    t.match(stderr, `Now refused: ${web} has lost its share of api`, 'the write names the partner')
    await reach('403')
    await scene.must(/isthmus (share api_v2 --with web@.*)/.exec(stderr)![1]!)
    await until('the advised command works', async () => (await answers('/v1')) === 'api_v2,403')

    await share(['api_v2'], partners, { Replace: true })
    await reach('api_v2')
    t.equal(await answers('/admin'), '403,403', 'the paths of api apply')
    t.strictSame([await verdict('/v1'), await verdict('/admin')], ['allow', 'deny'], 'why agrees')
    const [response] = await once(get({ host: '127.0.0.1', port: apiPort, path: '/hold' }), 'response')
    const held = [text(response).catch(() => 'cut'), (await scene.hold('api--acme', billing)).ended]
    t.match((await unshare('api', partners)).stderr, `Still open: ${web} may call api_v2 (all)`, 'unshare names the share of the target')
    t.equal(await answers('/v1'), '403,403', 'new calls are refused')
    t.strictSame(await Promise.all(held), ['cut', 'cut'], 'calls in flight are cut')
    await unshare('api_v2', partners)
    await west.api('DELETE', `/v1/config/${kind}/api`)
    await scene.must(`unshare api --with ${partners.join()} --lift`)
  })

const intend = (terms: object, JWT?: object) => {
  const Sources = [...partners, other, 'other@acme']
    .map(each => each.split('@'))
    .map(([Name, Peer]) => ({ Name, Peer, Limits: {}, ...terms }))
  return write('service-intentions', 'api', { JWT, Sources })
}
/** Returns the statuses that the peer and the guest get. */
async function statuses(path: string, headers = {}): Promise<string> {
  const ofPeer = await fetch(`http://127.0.0.1:${apiPort}${path}`, { headers })
  await ofPeer.arrayBuffer()
  return `${ofPeer.status},${(await scene.call('api--acme', billing, { path, headers })).status}`
}
const routingsWithTerms = {
  'service-router': { Routes: [{ Match: { HTTP: { PathPrefix: '/v1' } }, Destination: { Service: 'api_v2', PrefixRewrite: '/v2' } }] },
  'service-splitter': { Splits: [{ Weight: 100, Service: 'api_v2' }] },
  'service-resolver': routings['service-resolver'],
}
for (const [at, [kind, fields]] of Object.entries(routingsWithTerms).entries())
  await t.test(`the JWT and the quota of a share hold across a ${kind}`, async t => {
    await intend({ Action: 'allow' })
    await write(kind, 'api', fields)
    await share(['api_v2'], partners, { Replace: true })
    await reachOnly('api_v2')
    await intend({ Action: 'allow' }, requiresLogin)
    t.equal(await statuses('/v1'), '403,403', 'the entry requires a token')
    t.equal(await statuses('/v1', { 'x-isthmus-called': 'api quota /v1' }), '403,403', 'a forged header changes nothing')
    t.equal(await statuses('/v1', loggedIn), '200,200', 'the target verifies the token')
    t.equal(await verdict('/v1'), 'deny', 'why agrees')

    await intend({
      Permissions: [
        { Action: 'allow', HTTP: { PathPrefix: '/v1/admin' }, JWT: requiresLogin },
        { Action: 'allow', HTTP: { PathPrefix: '/v1' } },
      ],
    })
    t.equal(await statuses('/v1/admin'), '403,403', 'a permission requires a token for the path as it was sent')
    t.equal(await statuses('/v1/admin', loggedIn), '200,200', 'that path passes with the token')
    t.equal(await statuses('/v1/open'), '200,200', 'other paths need none')

    // Each rate has counters of its own.
    await intend({ Action: 'allow', Limits: { RequestsPerSecond: 0.001 * (at + 1), RequestsMaxBurst: 1 } })
    t.strictSame([await statuses('/v1'), await statuses('/v1')], ['200,200', '429,429'], 'each partner has its quota')
    await intend({ Action: 'allow' })
    await west.api('DELETE', `/v1/config/${kind}/api`)
    await unshare('api_v2', partners)
  })

await t.test('a tcp alias works with an intention at its target alone, until it is unshared', async t => {
  await write('service-resolver', 'alias', { Redirect: { Service: 'db' } })
  await share(['alias'], [other])
  await share(['db'], [web])
  await until('the alias works', async () => (await exchange(aliasPort, 'x')) === 'x')
  const open = connect(aliasPort, '127.0.0.1').on('error', () => {})
  open.write('x')
  await once(open, 'data')
  await unshare('alias', [web])
  await until('the open connection is closed', async () => open.destroyed)
  t.equal(await exchange(aliasPort, 'x').catch(() => ''), '', 'a new connection gets nothing')
})

await t.test('the quota of a tcp alias counts the connections to its target', async t => {
  await scene.must(`share alias --with ${web} --rate 1/h`)
  await until('the alias works', async () => (await exchange(aliasPort, 'x')) === 'x')
  t.equal(await exchange(aliasPort, 'x').catch(() => ''), '', 'the second connection gets nothing')
})

await t.test('partners fail over to a target that is shared with them, and back', async t => {
  const [{ ServiceID }] = (await west.api('GET', '/v1/catalog/service/api')).json as [{ ServiceID: string }]
  const maintain = (isOn: boolean) => west.api('PUT', `/v1/agent/service/maintenance/${ServiceID}?enable=${isOn}`)
  await write('service-resolver', 'api', { Failover: { '*': { Targets: [{ Service: 'api_v2' }] } } })
  const { Warnings } = await share(['api'], partners, { Paths: ['/v1'] })
  t.match(Warnings.join(), `calls of ${web} to api do not fail over to api_v2`, 'share warns of a target that is not shared')
  await reach('api')
  await maintain(true)
  await reach('503')
  await share(['api_v2'], partners)
  await reach('api_v2')
  await intend({ Action: 'allow' }, requiresLogin)
  t.strictSame([await statuses('/v1'), await statuses('/v1', loggedIn)], ['403,403', '200,200'], 'the JWT of api applies')
  await intend({ Permissions: [{ Action: 'allow', HTTP: { PathPrefix: '/v1' } }] })
  t.equal(await answers('/admin'), '403,403', 'the paths of api apply')
  t.strictSame([await verdict('/v1'), await verdict('/admin')], ['allow', 'deny'], 'why agrees')
  t.has(
    (await east.api('GET', `/v1/isthmus/why?source=web&destination=api@${westName}`)).json,
    { Verdict: 'unknown' },
    'the peer sees no outage',
  )
  await maintain(false)
  await reach('api')
})

await t.test('an expiry holds across a route while no server runs', async t => {
  await write('service-router', 'api', routings['service-router'])
  await reach('api_v2')
  await share(['api'], partners, { TTL: '3s' })
  await west.agent.stop('SIGKILL')
  await reach('403')
  t.match((await scene.call('api--acme', billing, { path: '/v1' })).body, 'has expired', 'the guest is told why')
})
