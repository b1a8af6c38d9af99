// Requests to an exposed path finish when its listener changes, and are cut when their client loses access.
import { once } from 'node:events'
import { createServer } from 'node:http'
import { connect, createServer as createHttp2Server } from 'node:http2'
import { type AddressInfo, connect as connectTcp } from 'node:net'
import { text as readText } from 'node:stream/consumers'
import { setTimeout as delay } from 'node:timers/promises'
import t, { type Test } from 'tap'
import { silentLogger } from '../../../src/lib/log.ts'
import { Expose } from '../../../src/proxy/inbound/expose.ts'
import { ConnectionRegistry } from '../../../src/proxy/io/connection-set.ts'
import { retireLimits } from '../../../src/proxy/io/retire.ts'
import { ask1, ask2 } from '../../edge/scene.ts'
import { freePorts } from '../../support/free-ports.ts'
import { sidecarSelf, until } from '../../support/scenes/proxy-scene.ts'

retireLimits.connectionMs = 20

async function startRequest(t: Test, protocol: 'http' | 'http2') {
  const app = protocol === 'http' ? createServer() : createHttp2Server()
  await once(app.listen(0, '127.0.0.1'), 'listening')
  const localPathPort = (app.address() as AddressInfo).port
  const [listenerPort] = (await freePorts(1)) as [number]
  const path = { listenerPort, path: '/health', localPathPort, protocol }
  const self = sidecarSelf('west', 'api', 'http', localPathPort, { expose: [path] })
  const expose = new Expose(silentLogger(), undefined, { requestMs: 600_000 })
  t.teardown(() => (expose.close(), app.close()))
  await expose.update(self)
  const session = protocol === 'http2' ? connect(`http://127.0.0.1:${listenerPort}`).on('error', () => {}) : undefined
  const asked = session ? ask2(session, { ':path': '/health' }) : ask1(listenerPort, 'a', '/health')
  const result = asked.then(
    ({ text }) => text,
    () => 'cut',
  )
  const [, response] = (await once(app, 'request')) as [unknown, NodeJS.WritableStream]
  let isCut = false
  response.once('close', () => (isCut = true))
  return {
    path,
    session,
    response,
    result,
    isCut: () => isCut,
    update: (next: Partial<typeof self>) => expose.update({ ...self, ...next }),
  }
}

for (const protocol of ['http', 'http2'] as const) {
  for (const member of ['listenerPort', 'localPathPort'])
    t.test(`${protocol}: another ${member} drains`, async t => {
      const { path, session, response, result, update } = await startRequest(t, protocol)
      await update({ expose: [{ ...path, [member]: (await freePorts(1))[0] }] })
      await delay(retireLimits.connectionMs * 5)
      response.end('done')
      t.equal(await result, 'done')
      if (session)
        await t.resolves(
          until(() => session.destroyed),
          'no further request goes to the former target',
        )
    })

  t.test(`${protocol}: a removed path cuts, also during a drain`, async t => {
    const { path, isCut, update } = await startRequest(t, protocol)
    await update({ expose: [{ ...path, listenerPort: (await freePorts(1))[0]! }] })
    await update({ expose: [] })
    await t.resolves(until(isCut))
  })

  t.test(`${protocol}: a path that is left only to other addresses cuts`, async t => {
    const { path, isCut, update } = await startRequest(t, protocol)
    await update({ expose: [], exposedChecks: { paths: [path], sources: ['127.0.0.2'] } })
    await t.resolves(until(isCut))
  })
}

t.test('a drain answers a connection whose request has not arrived yet', async t => {
  const app = createServer((_request, response) => response.end('healthy'))
  await once(app.listen(0, '127.0.0.1'), 'listening')
  const localPathPort = (app.address() as AddressInfo).port
  const [listenerPort] = (await freePorts(1)) as [number]
  const registry = new ConnectionRegistry()
  const expose = new Expose(silentLogger(), undefined, { requestMs: 600_000, headersMs: 600_000 }, undefined, registry)
  t.teardown(() => (expose.close(), app.close()))
  await expose.update(
    sidecarSelf('west', 'api', 'http', localPathPort, { expose: [{ listenerPort, path: '/health', localPathPort, protocol: 'http' }] }),
  )
  const probe = connectTcp(listenerPort, '127.0.0.1')
  await until(() => registry.size('expose') === 1)
  registry.drain()
  probe.write('GET /health HTTP/1.1\r\nhost: a\r\n\r\n')
  t.match(await readText(probe), 'healthy')
})
