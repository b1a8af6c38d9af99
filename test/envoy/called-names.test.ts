// The terms of a called name where its route has an Envoy: as the target's sidecar, and as the mesh gateway.
import { once } from 'node:events'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import t from 'tap'
import { freePorts } from '../support/free-ports.ts'
import { loggedIn, loginProvider, requiresLogin } from '../support/jwt-login.ts'
import { ClusterProcess, until } from '../support/processes.ts'
import { startGuestScene } from '../support/scenes/guest-scene.ts'
import { eastName, peer, westName } from '../support/scenes/two-clusters.ts'
import { skip, startEnvoy } from './envoy.ts'

t.setTimeout(600_000)

t.test('routes with Envoys', { skip }, async t => {
  const [grpcPort, gatewayPort, aliasPort, shopPort] = (await freePorts(4)) as [number, number, number, number]
  const [scene, east] = await Promise.all([startGuestScene([], {}, { agent: { grpc: grpcPort } }), ClusterProcess.startInsecure('east')])
  t.teardown(() => Promise.all([scene.stop(), east.stop()]))
  const { west, must } = scene
  const outer = t
  const app = createServer((_request, response) => response.end('shop'))
  await once(app.listen(0, '127.0.0.1').unref(), 'listening')
  const register = (service: object) =>
    west.api('PUT', '/v1/agent/service/register', { Check: { TTL: '1h', Status: 'passing' }, ...service })
  const write = (Kind: string, Name: string, fields: object) => west.api('PUT', '/v1/config', { Kind, Name, ...fields }, true)
  const intend = (name: string, terms: object, JWT?: object) =>
    write('service-intentions', name, { JWT, Sources: [{ Name: 'web', Peer: eastName, Limits: {}, ...terms }] })
  const status = async (path: string, headers = {}, port = aliasPort) => {
    const response = await fetch(`http://127.0.0.1:${port}${path}`, { headers })
    return response.arrayBuffer().then(() => response.status)
  }
  const reach = (expected: number, path: string, headers = {}) =>
    until(`${path} gets ${expected}`, async () => (await status(path, headers)) === expected)
  const [all, onlyV1] = [{ Action: 'allow' }, { Permissions: [{ Action: 'allow', HTTP: { PathPrefix: '/v1' } }] }]

  for (const name of ['alias', 'shop']) await write('service-defaults', name, { Protocol: 'http' })
  await west.api('PUT', '/v1/config', loginProvider)
  await register({ Name: 'shop', Port: (app.address() as AddressInfo).port, Connect: { SidecarService: {} } })
  const sidecar = await startEnvoy(t, { cluster: west, grpcPort }, 'shop-sidecar-proxy')
  await peer({ east, west })
  await must(`share alias shop api --with web@${eastName}`)
  const upstreams = ['--upstream', `alias@${westName}:${aliasPort}`, '--upstream', `shop@${westName}:${shopPort}`]
  await east.proxy('web', 'sidecar', '--as', 'web', '--port', '9', ...upstreams, '--drain-time', '0')

  const routings = {
    'service-resolver': { Redirect: { Service: 'shop' } },
    'service-splitter': { Splits: [{ Weight: 100, Service: 'shop' }] },
  }
  for (const [kind, fields] of Object.entries(routings))
    await t.test(`the JWT and the paths of the called name still apply at an Envoy behind a ${kind}`, async t => {
      await intend('shop', all)
      await intend('alias', all, requiresLogin)
      t.match((await write(kind, 'alias', fields)).text, /nothing was changed.*JWT requirement.*Envoy/, 'a route that loses a JWT')
      await intend('alias', { ...all, Limits: { RequestsPerSecond: 100 } })
      t.match((await write(kind, 'alias', fields)).text, /nothing was changed.*quota.*Envoy/, 'a route that loses a quota')

      await intend('alias', onlyV1)
      t.equal((await write(kind, 'alias', fields)).status, 200, 'a route with paths is accepted')
      await reach(200, '/v1')
      await reach(403, '/admin')
      t.equal(await status('/admin', { 'x-isthmus-called': 'shop quota /v1' }), 403, 'a forged header changes nothing')
      t.equal(await status('/admin', {}, shopPort), 200, "a call to the target's own name has its own terms")

      t.equal((await intend('alias', all, requiresLogin)).status, 200, 'a stricter term is never refused')
      await reach(403, '/v1')
      t.equal(await status('/v1', loggedIn), 403, 'a token that the Envoy cannot check does not help')
      await intend('shop', all, requiresLogin)
      await reach(200, '/v1', loggedIn)
      t.equal(await status('/v1'), 403, 'with the advised intention, the Envoy checks the token')

      const limited = { ...all, Limits: { RequestsPerSecond: 100 } }
      await intend('alias', all)
      await intend('shop', all)
      t.match((await intend('alias', limited)).text, /nothing was changed.*quota.*Envoy/, 'a new quota that the route would lose')
      t.equal((await intend('alias', { ...limited, Action: undefined, ...onlyV1 })).status, 200, 'it is accepted with fewer paths')
      await reach(200, '/v1')
      t.match(await west.cli('check'), { code: 1, stdout: /quota for web@\S+ at alias is not enforced/ }, 'a lost quota fails check')
      await west.api('DELETE', `/v1/config/${kind}/alias`)
      t.equal(await sidecar.count('update_rejected'), 0, 'Envoy has accepted every update')
    })

  await t.test('an Envoy gateway leaves the terms to the target, for the path before its rewrite', async t => {
    await scene.gateway.stop()
    await register({ Name: 'gw', Kind: 'mesh-gateway', Address: '127.0.0.1', Port: gatewayPort })
    const gateway = await startEnvoy(outer, { cluster: west, grpcPort }, 'gw')
    const Permissions = [{ Action: 'allow', HTTP: { PathPrefix: '/v1/admin' }, JWT: requiresLogin }, ...onlyV1.Permissions]
    await intend('alias', { Permissions })
    const Routes = ['/v1', '/v2'].map(PathPrefix => ({
      Match: { HTTP: { PathPrefix } },
      Destination: { Service: 'api', PrefixRewrite: '/new' },
    }))
    t.equal((await write('service-router', 'alias', { Routes })).status, 200, 'the route is accepted')
    await reach(200, '/v1/x')
    t.equal(await status('/v2/x'), 403, 'a path outside the share')
    t.equal(await status('/v1/admin', { 'x-isthmus-called': 'alias quota /v1' }), 403, 'a path that needs a token')
    t.equal(await status('/v1/admin', loggedIn), 200, 'the same path with the token')
    await intend('alias', { ...all, Limits: { RequestsPerSecond: 0.001, RequestsMaxBurst: 1 } })
    await reach(429, '/v1/x')
    t.equal(await gateway.count('update_rejected'), 0, 'Envoy has accepted every update')
  })

  await t.test('between two Envoys, a rewriting route opens no path outside the share', async t => {
    await intend('alias', all)
    await intend('shop', all)
    const Routes = ['/v1', '/v2'].map(PathPrefix => ({
      Match: { HTTP: { PathPrefix } },
      Destination: { Service: 'shop', PrefixRewrite: `/new${PathPrefix}` },
    }))
    t.equal((await write('service-router', 'alias', { Routes })).status, 200, 'the route is accepted')
    await until('shop answers', async () => (await (await fetch(`http://127.0.0.1:${aliasPort}/v2/x`)).text()) === 'shop')
    t.equal((await intend('alias', onlyV1)).status, 200, 'a stricter term is never refused')
    await reach(403, '/v2/x')
    t.equal(await status('/v2/x', { 'x-isthmus-called': 'alias quota /v1' }), 403, 'a forged header changes nothing')
    t.match(await west.cli('check'), { code: 1, stdout: /the calls that go there are refused/ }, 'check names the cause')
    await write('service-router', 'alias', { Routes: Routes.slice(0, 1) })
    await t.resolves(reach(200, '/v1/x'), 'a route that only shared requests take is served')
  })
})
