// The idle time before a keep-alive probe. test/egress has outages of real connections.
import { mock } from 'node:test'
import t from 'tap'
import { keepAlive } from '../../../src/lib/dial/keep-alive.ts'

t.test('a connection that may cross a NAT is probed after 15 s, before the NAT forgets it', async t => {
  mock.timers.enable({ apis: ['setTimeout', 'setInterval'] })
  t.teardown(() => mock.timers.reset())
  const idleTimes = new Set<number | undefined>()
  keepAlive({ destroyed: false, on: () => {}, setKeepAlive: (isOn, idleMs) => isOn && idleTimes.add(idleMs) }, true)
  for (let ms = 0; ms <= 10_000; ms += 500) mock.timers.tick(500)
  t.same([...idleTimes], [15_000])
})
