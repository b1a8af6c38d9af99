// A real sidecar reports its callers, and whether its app has outlasted their drain.
import { once } from 'node:events'
import { connect, createServer, type AddressInfo } from 'node:net'
import t, { type Test } from 'tap'
import { isDrainLost } from '../../src/kubernetes/pod/lost-drain.ts'
import { Reporter } from '../../src/kubernetes/pod/reporter.ts'
import { silentLogger } from '../../src/lib/log.ts'
import { startSidecar } from '../../src/proxy/sidecar.ts'
import type { Sighting } from '../../src/wire/proxies/observed.ts'
import { endpointAt, hasEndpoint, startScene, webId } from '../support/scenes/proxy-scene.ts'

/** `web` holds a connection to `db`, whose pod then terminates. */
async function terminate(t: Test) {
  const scene = await startScene()
  t.teardown(() => scene.close())
  const sightings: Sighting[] = []
  const put = (_: string, body: unknown) =>
    Promise.resolve({ again: [], _: sightings.push(...(body as { sightings: Sighting[] }).sightings) })
  const reporter = new Reporter({ put }, 'db-sidecar-proxy', silentLogger())
  const db = await startSidecar({ proxyId: 'db-sidecar-proxy', agent: { url: scene.west.url }, logger: silentLogger(), observer: reporter })
  t.teardown(() => db.close())
  await db.ready()
  scene.west.tell('gateway', [['endpoints', 'db', { endpoints: [endpointAt(db.port('public')!)] }]])
  await hasEndpoint(scene.gateway, db.port('public')!)
  const client = connect(scene.web.port('db?peer=west')!, '127.0.0.1').on('error', () => {})
  t.teardown(() => void client.destroy())
  await once(client, 'data')
  const drained = reporter.drain(db, ['127.0.0.1'])
  const reported = () => drained.then(() => reporter.close()).then(() => sightings)
  return { app: scene.dbApp, client, reported }
}

t.test('an app that exits while a caller is connected loses its drain', async t => {
  const { app, reported } = await terminate(t)
  app.close()
  t.match(await reported(), [{ kind: 'call', caller: webId, hasIntention: true }, { kind: 'lost-drain' }])
})

t.test('an app that outlasts its callers does not', async t => {
  const { client, reported } = await terminate(t)
  client.end()
  t.strictSame(
    (await reported()).map(each => each.kind),
    ['call'],
  )
})

t.test('a sidecar that stalls during the probe does not blame a running app', async t => {
  const app = createServer(socket => socket.destroy()).listen(0, '127.0.0.1')
  t.teardown(() => void app.close())
  await once(app, 'listening')
  const sidecar = { callers: () => 1, appPort: () => (app.address() as AddressInfo).port, endInbound: () => Promise.resolve() }
  const verdict = isDrainLost(sidecar, ['127.0.0.1'], new Promise(resolve => setImmediate(resolve)))
  setImmediate(() => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 2100))
  t.equal(await verdict, false)
})
