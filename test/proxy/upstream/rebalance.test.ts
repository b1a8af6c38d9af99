/** Instances behind one gateway that restart or are added: callers that are already connected share their requests among all again. */
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import t from 'tap'
import {
  apiId,
  apiSni,
  call,
  endpointAt,
  Load,
  metricOf,
  startInstance,
  startScene,
  until,
  upstreamOf,
} from '../../support/scenes/proxy-scene.ts'
import { targetMs } from '../../support/speed.ts'

t.setTimeout(600_000)

for (const [what, isCounted] of [
  ['the caller hears of it', true],
  ['the caller knows its app only, which kept running', false],
] as const) {
  t.test(`an instance that restarted gets its share again where ${what}, and nothing that is under way is cut`, async t => {
    const scene = await startScene()
    t.teardown(() => scene.close())
    const held: (() => void)[] = []
    const startApp = async (name: string) => {
      const server = createServer((request, response) => {
        if (request.url === '/slow') held.push(() => response.end(name))
        else response.end(name)
      })
      await new Promise<void>(resolve => server.listen(0, '127.0.0.1', resolve))
      t.teardown(() => {
        server.close()
        server.closeAllConnections()
      })
      return (server.address() as AddressInfo).port
    }
    const apps = [await startApp('first'), await startApp('second')] as const
    // Requests are held until the load is shared again, which may take longer than the default timeouts of both sidecars.
    scene.east.tell('web-sidecar-proxy', [
      ['upstream', 'api?peer=west', { ...upstreamOf('api', 'http', apiSni, apiId), requestTimeoutMs: 0 }],
    ])
    const first = await startInstance(scene, 'first', apps[0], { localRequestTimeoutMs: 0 })
    let second = await startInstance(scene, 'second', apps[1])
    t.teardown(() => Promise.all([first.close(), second.close()]))
    const ports = [first.port('public')!, second.port('public')!] as const
    const tell = (healthy: boolean) => {
      scene.west.tell('gateway', [['endpoints', 'api', { endpoints: [endpointAt(ports[0]), endpointAt(ports[1], healthy)] }]])
      scene.east.tell('web-sidecar-proxy', [
        ['endpoints', 'api-endpoints', { endpoints: [endpointAt(scene.gateway.port('wan')!)], instances: healthy || !isCounted ? 2 : 1 }],
      ])
    }
    tell(true)
    const port = () => scene.web.port('api?peer=west')!
    const load = new Load(port, 10)
    t.teardown(() => load.stop())
    const share = (name: string) => load.answers.slice(-200).filter(({ body }) => body === name).length
    const isShared = () => load.answers.length > 200 && share('first') >= 60 && share('second') >= 60
    await until(isShared)

    // The gateway finds out before it is told.
    await second.close()
    await until(() => share('first') === 200)
    tell(false)
    await until(async () => (await metricOf(scene.web, 'isthmus_proxy_mux_sessions')) === 4)
    const slow = Promise.all(Array.from({ length: 8 }, () => call(port(), '/slow', { method: 'POST' })))
    await until(() => held.length === 8)
    const listen = { address: '127.0.0.1', port: ports[1] }
    second = await startInstance(scene, 'second', apps[1], { listen })
    t.equal(share('second'), 0)
    tell(true)
    // Sooner than sessions are renewed for their age.
    await until(isShared, targetMs(15_000))
    for (const answer of held) answer()
    t.strictSame(
      [...new Set((await slow).map(({ status, body }) => `${status} ${body}`))],
      ['200 first'],
      'the in-flight requests finish at the first instance',
    )
    await load.stop()
    t.strictSame(load.statuses, { 200: load.answers.length })
  })
}
