/** When connections to gateways are due to be replaced, and how seldom where the number of instances goes up and down. */
import t from 'tap'
import { Rebalance, rebalanceLimits } from '../../../src/mesh/balance/rebalance.ts'

function scene() {
  const sources = { atMs: 100_000, now: () => sources.atMs, random: () => 0.5 }
  return { sources, rebalance: new Rebalance(sources) }
}

t.test('connections are due a moment after there are more instances, and not when there are fewer or as many', t => {
  const { sources, rebalance } = scene()
  const after = (instances: number | undefined) => {
    rebalance.update(instances)
    sources.atMs += 2 * rebalanceLimits.settleMs
    return rebalance.beforeMs
  }
  t.same([undefined, 2, 2, 1, undefined, 2].map(after), [0, 0, 0, 0, 0, 0])
  rebalance.update(3)
  t.equal(rebalance.beforeMs, 0)
  sources.atMs += 2 * rebalanceLimits.settleMs
  t.equal(rebalance.beforeMs, sources.atMs)
  t.end()
})

t.test('an instance that comes and goes all the time has connections replaced once in five seconds', t => {
  const { sources, rebalance } = scene()
  const moments = new Set<number>()
  for (let i = 0; i < 600; i += 1) {
    rebalance.update(1 + (i % 2))
    sources.atMs += 100
    if (rebalance.beforeMs > 0) moments.add(rebalance.beforeMs)
  }
  t.equal(moments.size, 12)
  t.end()
})

t.test('after an instance ended its connections the others are due ever more seldom, for five minutes', t => {
  const { sources, rebalance } = scene()
  rebalance.lost()
  rebalance.update(2)
  const moments = new Set<number>()
  const began = sources.atMs
  rebalance.lost()
  for (; sources.atMs < began + 1_000_000; sources.atMs += 100)
    if (rebalance.beforeMs > 0) moments.add(Math.round((rebalance.beforeMs - began) / 1000))
  t.same([...moments], [3, 8, 13, 20, 29, 44, 66, 99, 149, 223, 334], 'the connections are due at growing intervals, in seconds')
  rebalance.update(1)
  rebalance.lost()
  sources.atMs += 1_000_000
  t.equal(Math.round((rebalance.beforeMs - began) / 1000), 334, 'the only one has nobody to share with')
  t.end()
})
