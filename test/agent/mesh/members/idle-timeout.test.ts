/** Which connections count as silent, by a clock that the test sets. */
import t from 'tap'
import { IdleTimeout } from '../../../../src/agent/mesh/members/idle-timeout.ts'
import { FakeClock } from '../../../support/fake-clock.ts'

void t.test('a connection on which nothing is heard ends after its time', async t => {
  const clock = new FakeClock()
  const ended: string[] = []
  const watch = new IdleTimeout<string>({ clock, maxMs: 5000, onSilent: each => ended.push(each) })
  watch.heard('a')
  watch.heard('b')
  await clock.advance(4000)
  watch.heard('a')
  await clock.advance(1000)
  t.same(ended, ['b'])
  t.equal(watch.forget('b'), 5000)
  t.equal(watch.forget('a'), 1000)
  t.equal(watch.forget('a'), 0)
  watch.close()
})

void t.test('while many connect at once, they have more time', async t => {
  const clock = new FakeClock()
  const ended: number[] = []
  const watch = new IdleTimeout<number>({ clock, maxMs: 5000, onSilent: each => ended.push(each) })
  for (let i = 0; i < 30; i += 1) watch.heard(i)
  await clock.advance(9000)
  t.same(ended, [])
  for (let i = 1; i < 30; i += 1) watch.heard(i)
  await clock.advance(2000)
  t.same([...new Set(ended)], [0], 'only the silent one times out')
  watch.close()
})

void t.test('so they have when a rush is foreseen, and not for longer', async t => {
  const clock = new FakeClock()
  const ended: string[] = []
  const watch = new IdleTimeout<string>({ clock, maxMs: 5000, onSilent: each => ended.push(each) })
  watch.heard('a')
  watch.expectRush()
  await clock.advance(25_000)
  t.same(ended, [])
  watch.heard('a')
  await clock.advance(6000)
  t.same([...new Set(ended)], ['a'], 'the silent one times out once the rush is over')
  watch.close()
})
