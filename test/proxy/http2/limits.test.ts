/** The floods of limit-cases.ts at a pair of sidecars. */
import { connect } from 'node:net'
import t from 'tap'
import { until } from '../../support/scenes/proxy-scene.ts'
import { RawClient } from './frames.ts'
import { caseLimits, FloodedApp, floodHttp2 } from './limit-cases.ts'
import { openSession, startApp, startHttp2Scene } from './scene.ts'

t.test('limits', async t => {
  const app = new FloodedApp()
  const served = await startApp(() => {})
  served.server.on('request', app.handle as never)
  const scene = await startHttp2Scene(served.port, { protocol: 'http2', limits: { ...caseLimits, prefaceTimeoutMs: 300 } })
  const honest = openSession(scene.port)
  t.teardown(async () => {
    honest.destroy()
    await scene.close()
    served.close()
  })
  await floodHttp2(t, { app, dial: () => connect({ port: scene.port, host: '127.0.0.1' }), honest, mayBeUnderWay: 4 * 1024 * 1024 })

  await t.test('a connection that says nothing, or speaks no HTTP, ends soon', async t => {
    const silent = new RawClient(scene.port, { preface: false })
    await until(() => silent.closed)
    t.equal(silent.bytes, 0)
    const other = new RawClient(scene.port, { preface: false })
    other.send(Buffer.from('EHLO there\r\n'))
    await until(() => other.closed)
    t.equal(other.bytes, 0)
    t.equal((await fetch(`http://127.0.0.1:${scene.port}/`)).status, 200)
  })
})
