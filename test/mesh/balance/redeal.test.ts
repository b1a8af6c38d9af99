/** When connections to gateways are due to be replaced, and how seldom where the number of instances goes up and down. */
import t from 'tap'
import { Redeal, redealLimits } from '../../../src/mesh/balance/redeal.ts'

function scene() {
  const sources = { atMs: 100_000, now: () => sources.atMs, random: () => 0.5 }
  return { sources, redeal: new Redeal(sources) }
}

t.test('connections are due a moment after there are more instances, and not when there are fewer or as many', t => {
  const { sources, redeal } = scene()
  const after = (instances: number | undefined) => {
    redeal.update(instances)
    sources.atMs += 2 * redealLimits.settleMs
    return redeal.beforeMs
  }
  t.same([undefined, 2, 2, 1, undefined, 2].map(after), [0, 0, 0, 0, 0, 0])
  redeal.update(3)
  t.equal(redeal.beforeMs, 0)
  sources.atMs += 2 * redealLimits.settleMs
  t.equal(redeal.beforeMs, sources.atMs)
  t.end()
})

t.test('an instance that comes and goes all the time has connections replaced once in five seconds', t => {
  const { sources, redeal } = scene()
  const moments = new Set<number>()
  for (let i = 0; i < 600; i += 1) {
    redeal.update(1 + (i % 2))
    sources.atMs += 100
    if (redeal.beforeMs > 0) moments.add(redeal.beforeMs)
  }
  t.equal(moments.size, 12)
  t.end()
})

t.test('after an instance ended its connections the others are due ever more seldom, for five minutes', t => {
  const { sources, redeal } = scene()
  redeal.lost()
  redeal.update(2)
  const moments = new Set<number>()
  const began = sources.atMs
  redeal.lost()
  for (; sources.atMs < began + 1_000_000; sources.atMs += 100)
    if (redeal.beforeMs > 0) moments.add(Math.round((redeal.beforeMs - began) / 1000))
  t.same([...moments], [3, 8, 13, 20, 29, 44, 66, 99, 149, 223, 334], 'the connections are due at growing intervals, in seconds')
  redeal.update(1)
  redeal.lost()
  sources.atMs += 1_000_000
  t.equal(Math.round((redeal.beforeMs - began) / 1000), 334, 'the only one has nobody to share with')
  t.end()
})
