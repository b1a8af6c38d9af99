// Behind a gateway that passes TLS on, an instance that answers with server errors is left out, as it is for callers of its own cluster.
import { createServer, type RequestListener } from 'node:http'
import { createServer as createHttp2Server } from 'node:http2'
import t, { type Test } from 'tap'
import { OutlierLimits } from '../../../src/mesh/routing/balance-settings.ts'
import {
  apiId,
  apiSni,
  call,
  endpointAt,
  hasEndpoint,
  metricOf,
  startInstance,
  startScene,
  until,
  upstreamOf,
} from '../../support/scenes/proxy-scene.ts'
import { listen } from '../http1/harness.ts'

async function start(t: Test, protocol: string, passiveHealthCheck?: OutlierLimits) {
  const scene = await startScene()
  const statuses = [200, 200]
  const apps = statuses.map((_, i) => {
    const answer: RequestListener = (_request, response) => void response.writeHead(statuses[i]!).end(String(i))
    return protocol === 'http' ? createServer(answer) : createHttp2Server(answer as never)
  })
  const sidecars = await Promise.all(apps.map(async (app, i) => startInstance(scene, `api${i}`, await listen(app), { protocol })))
  t.teardown(async () => {
    await Promise.all([...sidecars, scene].map(each => each.close()))
    for (const app of apps) app.close()
  })
  const ports = sidecars.map(each => each.port('public')!)
  scene.west.tell('gateway', [['endpoints', 'api', { endpoints: ports.map(port => endpointAt(port)) }]])
  await hasEndpoint(scene.gateway, ports[1]!)
  scene.east.tell('web-sidecar-proxy', [
    ['upstream', 'two?peer=west', { ...upstreamOf('two', protocol, apiSni, apiId), passiveHealthCheck }],
    ['endpoints', 'two-endpoints', { endpoints: [endpointAt(scene.gateway.port('wan')!)], instances: 2 }],
  ])
  await until(() => scene.web.port('two?peer=west') !== undefined)
  const ask = async (count: number) => {
    const answers: number[] = []
    for (let i = 0; i < count; i += 1) answers.push((await call(scene.web.port('two?peer=west')!, '/')).status)
    return answers.filter(status => status !== 200).length
  }
  const ejections = () => metricOf(scene.web, 'isthmus_proxy_ejections_total')
  await until(async () => (await ask(1)) === 0 && (await metricOf(scene.web, 'isthmus_proxy_dials_total')) >= 4)
  return { statuses, ask, ejections }
}

t.test('MaxEjectionPercent = 0 ejects no connection', async t => {
  const { statuses, ask, ejections } = await start(t, 'http', OutlierLimits.parse({ maxInstancePercent: 0 }))
  statuses[0] = 500
  t.ok((await ask(40)) > 12, 'the failing instance keeps its calls')
  t.equal(await ejections(), 0, 'and nothing is ejected')
})

for (const protocol of ['http', 'http2']) {
  t.test(`one of two instances of ${protocol} fails`, async t => {
    const { statuses, ask, ejections } = await start(t, protocol)
    statuses[0] = 500
    const errors = await ask(40)
    t.ok(errors >= 10 && errors <= 12, 'about five errors on each of its two connections, while the others are known to work')
    t.equal(await ejections(), 2, 'eject both')
    statuses[1] = 500
    t.same([await ask(20), await ejections()], [20, 2], 'a 500 from every instance ejects no more')
    statuses[1] = 503
    t.same([await ask(20), await ejections()], [20, 3], 'the last connection stays')
    statuses[1] = 200
    t.equal(await ask(4), 0)
  })
}
