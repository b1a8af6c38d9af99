// A machine that slept for longer than its certificates are valid, and one whose clock was days ahead: calls succeed again within seconds, and /ready and the
// log name the problem. libfaketime changes the clock of single processes.
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { fakeClockLibrary, withFakeClock } from '../support/fake-clock-library.ts'
import { startOneCluster } from '../support/scenes/one-cluster.ts'
import { call, until } from '../support/processes.ts'

t.test('clocks that jump', fakeClockLibrary === undefined ? { skip: 'libfaketime is not installed' } : {}, async t => {
  const stamp = join(t.testdir({ clock: '+0' }), 'clock')
  const preload = withFakeClock({ FAKETIME_TIMESTAMP_FILE: stamp })
  // Read by the processes that the test starts, not by this one.
  Object.assign(process.env, preload)
  t.teardown(() => Object.keys(preload).forEach(name => delete process.env[name]))
  const scene = await startOneCluster()
  t.teardown(() => scene.stop())
  const { cluster, apiPort } = scene
  const ready = async () => (await call(cluster.adminPort('web'), '/ready')).text
  const leaf = async () => (await cluster.api('GET', '/v1/agent/connect/ca/leaf/job')).json as { ValidAfter: string; ValidBefore: string }
  await leaf()

  for (const [offset, problem] of [
    ['+100h', /NOT READY: the leaf certificate expired at/],
    ['+0', /NOT READY: the leaf certificate is not valid before/],
  ] as const) {
    writeFileSync(stamp, offset)
    const nowMs = Date.now() + Number.parseInt(offset, 10) * 3_600_000
    t.match(await ready(), problem)
    const { ValidAfter, ValidBefore } = await leaf()
    t.ok(Date.parse(ValidAfter) <= nowMs && nowMs < Date.parse(ValidBefore), 'the agent hands out no leaf that is out of date')
    await until('web is ready again', async () => (await ready()) === 'LIVE\n', 60_000)
    await until('and calls succeed', async () => (await call(apiPort, '/')).status === 200, 60_000)
    t.match(cluster.proxies.get('web')!.log(), /the leaf certificate is expired or not yet valid; calls fail until/)
  }
})
