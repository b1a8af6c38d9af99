/** A request that crashes the app which gets it is retried once, and not carried from instance to instance. */
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import t, { type Test } from 'tap'
import { silentLogger } from '../../../src/lib/log.ts'
import { call, sidecarSelf, source, until, westResources } from '../../support/scenes/proxy-scene.ts'
import { startSidecar } from '../../support/sidecars.ts'
import { startApp, startHttp2Scene } from '../http2/scene.ts'

const instances = 4

/** The app ends at the path /crash, as its process would; else it answers with its port. */
async function crashingApp(t: Test, protocol: string, crashed: number[]): Promise<number> {
  const answer = (path: string | undefined, send: (text: string) => void) => {
    if (path !== '/crash') return send(String(app.port))
    crashed.push(app.port)
    app.close()
  }
  const http1 = async () => {
    const server = createServer((request, response) => answer(request.url, text => response.end(text)))
    await new Promise<void>(resolve => server.listen(0, '127.0.0.1', resolve))
    return { port: (server.address() as AddressInfo).port, close: () => server.close().closeAllConnections() }
  }
  const app: { port: number; close(): void } = await (protocol === 'http'
    ? http1()
    : startApp((stream, headers) =>
        answer(headers[':path'], text => {
          stream.respond({ ':status': 200 })
          stream.end(text)
        }),
      ))
  t.teardown(() => app.close())
  return app.port
}

for (const protocol of ['http', 'http2']) {
  t.test(protocol, async t => {
    const crashed: number[] = []
    const scene = await startHttp2Scene(await crashingApp(t, protocol, crashed), { protocol })
    t.teardown(() => scene.close())
    const ports = [scene.api.port('public')!]
    while (ports.length < instances) {
      const proxyId = `api-${ports.length}`
      const self = sidecarSelf('west', 'api', protocol, await crashingApp(t, protocol, crashed), { proxyId, serviceId: proxyId })
      scene.west.tell(proxyId, westResources(self, scene, [source('web', 'allow', 'partner-east')]))
      const sidecar = await startSidecar({ proxyId, agent: { url: scene.west.url }, logger: silentLogger() })
      t.teardown(() => sidecar.close())
      await sidecar.ready()
      ports.push(sidecar.port('public')!)
    }
    scene.tellEndpoints(...ports)
    const answered = new Set<string>()
    await until(async () => answered.add((await call(scene.port, '/')).body).size === instances)
    t.match(await call(scene.port, '/crash'), { status: 503, body: /connection termination/ })
    t.ok(crashed.length <= 2, `${crashed.length} apps crashed`)
    t.equal((await call(scene.port, '/')).status, 200, 'the others serve')
  })
}
