// A service that a peer exports without an instance or a mesh gateway is down, not gone. Both clusters are real processes.
import { Resolver } from 'node:dns/promises'
import t from 'tap'
import { freePorts } from '../../support/free-ports.ts'
import { call, until } from '../../support/processes.ts'
import { exchange, peeringActive, startTwoClusters } from '../../support/scenes/two-clusters.ts'

t.setTimeout(600_000)
const [proxyPort, laterPort] = (await freePorts(2)) as [number, number]
const web = ['--http-proxy', `127.0.0.1:${proxyPort}`, '--upstream', `later@west:${laterPort}`]
const scene = await startTwoClusters({ proxyFlags: { web } })
t.teardown(() => scene.stop())
const { east, west, apiPort, dbPort } = scene

const resolver = new Resolver()
resolver.setServers([`127.0.0.1:${east.ports.dns}`])
const addressesOf = (service: string) => resolver.resolve4(`${service}.virtual.west.consul`).catch(() => [])
const awaitStatus = (status: number, port: number, path = '/') =>
  until(`${port} answers ${status}`, () => call(port, path).then(answer => answer.status === status && answer))
const output = async (...args: string[]) => (await east.cli(...args)).stdout
const awaitOutput = (text: RegExp, ...args: string[]) =>
  until(`${args[0]} says ${text}`, () => output(...args).then(found => text.test(found) && found))
const deregister = (id: string) => west.api('PUT', `/v1/agent/service/deregister/${id}`)
const address = await addressesOf('api')

await t.test('without an instance, the name resolves and calls get 503, also if the peer hides its terms', async t => {
  await west.api('PUT', '/v1/config', { Kind: 'mesh', HideTermsFromPeers: true })
  await awaitOutput(/api@west.*unknown/, 'import')
  const before = scene.apiApp.requests()
  const inFlight = call(apiPort, '/', { headers: { 'x-delay-ms': '1000' } })
  await until('the app has the request', () => Promise.resolve(scene.apiApp.requests() > before))
  await deregister('api')
  await until('the sidecar knows', async () => (await call(apiPort, '/')).text.includes('cannot call api@west now'))
  t.equal((await call(apiPort, '/')).status, 503, 'a call to the upstream port gets 503')
  t.equal((await inFlight).status, 200, 'a request in flight is completed')
  t.equal((await call(proxyPort, 'http://api.virtual.west.consul/')).status, 503, 'a call by name gets 503')
  t.strictSame(await addressesOf('api'), address, 'the name has the same address')
  for (const command of ['top', 'status', 'check']) t.ok(await awaitOutput(/api@west.* is down/, command), `${command} names it`)
  t.match(await output('why', 'web', 'api@west'), 'west exports api to us, but no instance was received')
})

await t.test('that holds after both agents and the sidecar have restarted', async t => {
  await Promise.all([east.killAgent(), west.killAgent(), east.proxies.get('web')!.stop()])
  await east.restartAgent()
  await east.proxy('web', 'sidecar', '--for', 'web', ...web)
  t.equal((await call(apiPort, '/')).status, 503, 'while the peer is away')
  t.strictSame(await addressesOf('api'), address)
  const counted = /^isthmus_proxy_requests_total\{(?=.*api)(?=.*"5xx").*\} [1-9]/m
  t.match((await call(east.adminPort('web'), '/metrics')).text, counted, 'the failure is counted as an HTTP response')
  await west.restartAgent()
  await peeringActive(scene)
  t.ok(await awaitOutput(/api@west.* is down/, 'status'))
})

await t.test('a service that never had an instance is down, though its protocol is unknown', async t => {
  await scene.export(['api', 'db', 'later', 'unused'])
  t.match((await awaitStatus(503, laterPort)).text, 'cannot call later@west now')
  t.ok(await awaitStatus(503, laterPort), 'so does a call to a name that the sidecar already knows')
  t.equal(await exchange(laterPort, 'x').catch(() => ''), '', 'another protocol gets no HTTP response')
  t.equal((await addressesOf('later')).length, 1)
  const problems = await until('status names the called service', async () => {
    await awaitStatus(503, laterPort)
    return output('status', '--problems').then(text => text.includes('later@west') && text)
  })
  t.notMatch(problems, 'unused', 'a name that is neither imported nor called is no problem')
})

await t.test('imports apply to a service that is down', async t => {
  await east.cli('import', 'db@west', 'unused@west', '--for', 'web')
  t.match((await awaitStatus(403, apiPort)).text, 'isthmus import api@west --for web')
  t.match(await output('why', 'web', 'api@west'), 'does not list web for api@west')
  t.ok(await awaitOutput(/unused@west is down/, 'top'), 'an import is reported without a call')
  await east.cli('import', 'api@west', '--for', 'web', '--host', 'api.west.example')
  t.ok(await awaitStatus(503, proxyPort, 'http://api.west.example/'), 'an imported host gets 503')
})

await t.test('a service with a resolver but no instance is down, and lists no gateways', async t => {
  await west.api('PUT', '/v1/config', { Kind: 'service-resolver', Name: 'routed', ConnectTimeout: '3s' })
  await scene.export(['api', 'db', 'later', 'routed'])
  await until('the name has arrived', async () => (await addressesOf('routed')).length > 0)
  t.strictSame((await east.api('GET', '/v1/health/connect/routed?peer=west')).json, [], 'nothing is advertised')
  await east.cli('import', 'routed@west', '--for', 'web')
  t.ok(await awaitOutput(/routed@west is down/, 'status'))
  t.match(await output('why', 'web', 'http://routed.virtual.west.consul'), 'no instance was received')
})

await t.test('an export of * keeps a configured service, until its entries are deleted', async t => {
  await scene.export(['*'])
  await until('the new list has arrived', async () => (await addressesOf('later')).length === 0)
  t.equal((await call(apiPort, '/')).status, 503, 'with service-defaults and an intention')
  await west.api('DELETE', '/v1/config/service-intentions/api')
  await west.api('DELETE', '/v1/config/service-defaults/api')
  t.ok(await until('the name is gone', async () => (await addressesOf('api')).length === 0))
  t.match((await awaitStatus(502, proxyPort, 'http://api.virtual.west.consul/')).text, 'west does not export api')
})

await t.test('without a mesh gateway, a service is down until one is back', async t => {
  await west.proxies.get('gateway')!.stop()
  await awaitOutput(/db@west.*west has no mesh gateway/, 'status')
  t.equal((await addressesOf('db')).length, 1, 'the name resolves')
  await west.proxy('gateway', 'gateway', '--address', `127.0.0.1:${scene.westGatewayPort}`)
  t.ok(await until('a tunnel crosses', async () => (await exchange(dbPort, 'x')) === 'Xbye'))
})
