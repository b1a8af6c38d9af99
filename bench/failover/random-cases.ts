/**
 * Makes random cases. Many are hostile to failover: splits near their capacity, small standbys, queues without a limit, many callers with
 * few calls each, and faults in several clusters at once.
 */
import { seeded } from '../../test/support/seeded.ts'
import type { Case, SimulatedCall, SimulatedCluster } from './cases.ts'

/** At most `percent` of the cases may end more than `points` below no failover, and none more than `mostPoints`. */
export const randomGoals = { percent: 5, points: 5, mostPoints: 15 } as const

export function randomCase(seed: number): Case {
  const random = seeded(seed)
  const between = (least: number, most: number) => least + random() * (most - least)
  const oneOf = <T>(...all: T[]) => all[Math.floor(random() * all.length)]!

  function fault(): SimulatedCluster['fault'] {
    const [from, seconds, period] = [between(0, 40), oneOf(1, 3, 10, 30, Infinity), oneOf(Infinity, Infinity, 15, 40)]
    const [fraction, by, after] = [
      oneOf(0.05, 0.1, 0.3, 0.6, 1, 1),
      oneOf<keyof SimulatedCall>('luck', 'kind'),
      oneOf(0.005, 0.005, 0.5, 1.5, Infinity),
    ]
    return (now, call) => (now >= from && (now - from) % period < seconds && call[by] < fraction ? after : undefined)
  }

  const count = oneOf(2, 2, 3)
  const average = oneOf(2, 20, 50, 100, 200)
  const [burst, period] = [oneOf(1, 1, 1, 2, 4), between(3, 20)]
  const rate = (now: number) => (average * (now % period < period / 4 ? burst : 1) * 4) / (3 + burst)
  const parts = Array.from({ length: count }, () => between(1, 4))
  const weights = random() < 0.7 ? parts.map(part => part / parts.reduce((sum, each) => sum + each)) : undefined
  const clusters = parts.map((_, at): SimulatedCluster => {
    const own = average * (weights?.[at] ?? 1)
    const capacity = random() < 0.1 ? Infinity : weights || at === 0 ? own / between(0.55, 0.95) : own * between(0.1, 1.5)
    const failure = random() < (at === 0 ? 0.85 : 0.3) ? fault() : undefined
    return {
      capacity,
      queue: oneOf(0.2, 1, Infinity, Infinity, Infinity),
      latency: oneOf(0.01, 0.05, 0.05, 0.2, 0.6),
      ...(failure && { fault: failure }),
    }
  })
  return { rate, weights, clusters, callers: oneOf(1, 1, 5, 20), safe: oneOf(0, 0, 0.5, 1) }
}
