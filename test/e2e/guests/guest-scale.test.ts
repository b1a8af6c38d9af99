// Many guests, with real processes. Each guest that a mesh gateway retains has a connection of its own to the sidecar.
import t from 'tap'
import { maxIdleTerminators } from '../../../src/proxy/gateway/guests/guest-terminators.ts'
import { domain, startGuestScene } from '../../support/scenes/guest-scene.ts'
import { dayMs, issue } from '../../support/partner-pki.ts'
import { call as callPort, until, within } from '../../support/processes.ts'

const scene = await startGuestScene()
t.teardown(() => scene.stop())
const { west, must, call, hold } = scene
const job = issue('job')
const names = Array.from({ length: maxIdleTerminators + 10 }, (_, i) => `g${i}`)
await must(`guest configure --domain ${domain}`)
const Callers = [{ Name: 'job', Certificates: [job.cert] }]
await Promise.all([...names, 'busy'].map(name => west.api('PUT', `/v1/isthmus/guests/${name}`, { Callers })))
const callers = [...names, 'busy'].map(name => `job@${name}`)
while (callers.length > 0) await west.api('PUT', '/v1/isthmus/shares', { Services: ['api'], Callers: callers.splice(0, 50) })

const sessions = async () =>
  Number(/^isthmus_proxy_mux_sessions\S* (\d+)/m.exec((await callPort(west.adminPort('api'), '/metrics')).text)![1])

await t.test("a change for one guest leaves the other guests' connections to the sidecar open", async t => {
  t.equal((await call('api--g0', job)).status, 200, 'a guest calls and disconnects')
  const stream = await hold('api--g1', job)
  t.equal(await sessions(), 2, 'each guest has a connection to the sidecar')
  await must('unshare api --with job@g1')
  t.equal(await within('the stream ends', stream.ended), 'cut', 'the share of another guest is revoked')
  await must('share api --with job@g1')
  await until('the connection of the changed guest is closed', async () => (await sessions()) < 2)
  t.equal(await sessions(), 1, 'that of the first guest remains')
})

await t.test('the gateway retains only the guests that are connected or have called last', async t => {
  const stream = await hold('api--busy', job)
  const statuses = new Set<number>()
  for (const name of names) statuses.add((await call(`api--${name}`, job)).status)
  t.strictSame([...statuses], [200], 'every guest is served')
  // The limit is below the idle timeout of these connections, which would close them too.
  await until('the connections of the earliest guests are closed', async () => (await sessions()) === maxIdleTerminators + 1, 30_000)
  t.equal((await call('api--g0', job)).status, 200, 'such a guest is served again')
  scene.release()
  t.equal(await stream.ended, 'begun and ended', 'a connected guest is not affected')
})

await t.test('check examines the guests of a service together, and still finds the one that cannot call', async t => {
  const early = issue('job', { notBeforeMs: Date.now() + dayMs })
  await west.api('PUT', '/v1/isthmus/guests/g7', { Callers: [{ Name: 'job', Certificates: [early.cert] }] })
  const { code, stdout } = await scene.cli('check')
  t.equal(code, 1, 'check fails')
  t.match(stdout, /failed +The certificate of job@g7 is valid only from /, 'it names the guest')
  t.match(stdout, new RegExp(`ok +api for job@.* and ${names.length - 5} more has a gateway`), 'one line covers all others')
})
