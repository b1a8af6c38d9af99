// The retries of the caller's sidecar, the peer's gateway and the app's sidecar do not multiply.
import t from 'tap'
import { call, until } from '../../support/processes.ts'
import { startInstancesScene } from '../../support/scenes/instances-scene.ts'

t.setTimeout(300_000)
const { east, west, ports, crashes, write } = await startInstancesScene(t)

await t.test('a GET that crashes every app reaches them as often as one route allows', async t => {
  const route = (name: string) => ({ NumRetries: 3, RetryOnStatusCodes: [503], ResponseHeaders: { Set: { [name]: '1' } } })
  await write(west, 'service-router', 'api', { Routes: [{ Destination: route('x-gateway') }] })
  await write(east, 'service-router', 'api', { Routes: [{ Destination: { ...route('x-caller'), Peer: 'west' } }] })
  await until('both routes apply', async () => {
    const { headers } = await call(ports.own, '/')
    return headers['x-gateway'] === '1' && headers['x-caller'] === '1'
  })
  crashes.length = 0
  const { status, headers } = await call(ports.own, '/crash')
  t.equal(status, 503, 'the call fails')
  t.equal(crashes.length, 4, 'after four attempts, and not 32')
  t.notOk(headers['x-isthmus-retries'], 'the app does not see the count')
})
