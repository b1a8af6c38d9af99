/** The log of the leading server names members of the store that fail, once each. */
import t from 'tap'
import { StoreHealth } from '../../../../src/agent/nodes/servers/store-health.ts'
import type { StoreMember } from '../../../../src/agent/state/store/store.ts'
import { createLogger } from '../../../../src/lib/log.ts'
import { FakeClock } from '../../../support/fake-clock.ts'

t.test('a member that fails is named once, and again when it is back', async t => {
  const clock = new FakeClock()
  const lines: string[] = []
  const logger = createLogger({ stream: { write: (line: string) => void lines.push((JSON.parse(line) as { msg: string }).msg) } })
  let failed = ['m2']
  const members = () => Promise.resolve(['m1', 'm2'].map(name => ({ name, address: '10.0.0.1:2379', isHealthy: !failed.includes(name) })))
  const health = new StoreHealth({ members, clock, logger })
  await health.start()
  for (let turns = 0; turns < 3; turns += 1) await clock.advance(10_000)
  const isDown = 'a member of etcd does not answer; the cluster works as long as most of them do'
  t.same(lines, [isDown])
  failed = []
  await clock.advance(10_000)
  t.same(lines, [isDown, 'a member of etcd is healthy again'])
  health.stop()
  failed = ['m1']
  await clock.advance(20_000)
  t.equal(lines.length, 2)
})

t.test('a member that was away and comes back as a cluster of its own is named as that, once', async t => {
  const clock = new FakeClock()
  const lines: object[] = []
  const logger = createLogger({ stream: { write: (line: string) => void lines.push(JSON.parse(line) as object) } })
  const member: StoreMember = { name: 'm2', address: '10.0.0.2:2379', isHealthy: false }
  const health = new StoreHealth({ members: () => Promise.resolve([member]), clock, logger })
  await health.start()
  await clock.advance(10_000)
  member.stray = 'member'
  for (let turns = 0; turns < 2; turns += 1) await clock.advance(10_000)
  health.stop()
  t.match(lines, [{ msg: /does not answer/ }, { member: 'm2', address: '10.0.0.2:2379', msg: /belongs to another cluster of etcd/ }])
  t.equal(lines.length, 2)
})
