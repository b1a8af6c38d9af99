// Guests beside real Envoys: a sidecar authorizes their calls by the share, and a mesh gateway goes on serving peers.
import { once } from 'node:events'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import t from 'tap'
import { freePorts } from '../support/free-ports.ts'
import { domain, startGuestScene } from '../support/scenes/guest-scene.ts'
import { issue } from '../support/partner-pki.ts'
import { call, ClusterProcess, until } from '../support/processes.ts'
import { eastName, peer, westName } from '../support/scenes/two-clusters.ts'
import { skip, startEnvoy } from './envoy.ts'

t.setTimeout(600_000)

t.test('guests and Envoys', { skip }, async t => {
  const [grpcPort, gatewayPort, upstreamPort] = (await freePorts(3)) as [number, number, number]
  const scene = await startGuestScene([], {}, { agent: { grpc: grpcPort } })
  t.teardown(() => scene.stop())
  const { west, must, file } = scene
  const app = createServer((request, response) => response.end(request.headers['x-forwarded-client-cert']))
  await once(app.listen(0, '127.0.0.1').unref(), 'listening')
  const Check = { TTL: '1h', Status: 'passing' }
  const register = (service: object) => west.api('PUT', '/v1/agent/service/register', { Check, ...service })
  await west.api('PUT', '/v1/config', { Kind: 'service-defaults', Name: 'shop', Protocol: 'http' })
  await register({ Name: 'shop', Port: (app.address() as AddressInfo).port, Connect: { SidecarService: {} } })
  const sidecar = await startEnvoy(t, { cluster: west, grpcPort }, 'shop-sidecar-proxy')
  const [billing, stock, other] = [issue('billing'), issue('stock'), issue('other')]
  await must(`guest create acme --domain ${domain} --caller billing=@${file(billing.cert)} --caller stock=@${file(stock.cert)}`)
  await must(`guest create globex --caller billing=@${file(other.cert)} --caller stock=@${file(stock.cert)}`)
  await must('share shop --with billing@acme,stock@globex --path /v1')
  const ask = (guest: string, as = billing, path = '/v1/orders', headers = {}) => scene.call(`shop--${guest}`, as, { path, headers })

  await t.test('an Envoy sidecar authorizes a guest by its share', async t => {
    await until('the guest is served', async () => (await ask('acme')).status === 200)
    const { body } = await ask('acme')
    t.match(body, /^By=[^,]+\.guest\/ns\/default\/dc\/guest\/svc\/billing,/, 'the app learns who called')
    const denied = { status: 403, body: /RBAC/ }
    t.match(await ask('acme', billing, '/admin'), denied, 'a path outside the share')
    t.match(await ask('acme', stock), denied, 'another caller of the guest')
    t.match(await ask('acme', stock, '/v1', { 'x-forwarded-client-cert': body }), denied, "also with the allowed caller's header")
    t.match(await ask('globex', other), denied, 'a caller of the same name at another guest')
    await must('share shop --with stock@acme')
    await must('unshare shop --with billing@acme')
    t.match(await ask('acme'), denied, 'the caller is denied when unshare returns')
    t.equal((await ask('acme', stock)).status, 200, 'the remaining caller is served')
    t.equal(await sidecar.count('update_rejected'), 0, 'Envoy has accepted every update')
  })

  await t.test('an Envoy mesh gateway serves peers, and no guests', async t => {
    await scene.gateway.stop()
    await register({ Name: 'gw', Kind: 'mesh-gateway', Address: '127.0.0.1', Port: gatewayPort })
    const gateway = await startEnvoy(t, { cluster: west, grpcPort }, 'gw')
    const east = await ClusterProcess.startInsecure('east')
    t.teardown(() => east.stop())
    await peer({ east, west })
    await must(`share shop --with web@${eastName}`)
    await east.proxy('web', 'sidecar', '--as', 'web', '--port', '9', '--upstream', `shop@${westName}:${upstreamPort}`, '--drain-time', '0')
    await until('the peer is served', async () => (await call(upstreamPort, '/')).status === 200)
    await must('share api --with billing@acme')
    await must('guest delete globex')
    t.equal((await call(upstreamPort, '/')).status, 200, 'the peer is served after changes of guests')
    await t.rejects(scene.call('shop--acme', stock, { port: gatewayPort }), /ECONNRESET|socket/, "a guest's handshake fails")
    t.equal(await gateway.count('update_rejected'), 0, 'Envoy has accepted every update')
  })
})
