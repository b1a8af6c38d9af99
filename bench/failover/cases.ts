/** The situations that failover must handle, and the format of a file of cases. All times are in seconds. */

/** Two random numbers in [0, 1) that a call keeps at every cluster. */
export interface SimulatedCall {
  luck: number
  kind: number
}

export interface SimulatedCluster {
  /** Calls per second. The cluster serves one queue in order, and also does the work of callers that have given up. */
  capacity?: number
  /** The cluster answers 503 to a call that would wait for longer than this. */
  queue?: number
  latency?: number
  /** Returns the time after which the call fails, or undefined if it is served. */
  fault?: (now: number, call: SimulatedCall) => number | undefined
}

export interface Case {
  /** Calls per second, of all callers together. */
  rate: number | ((now: number) => number)
  clusters: SimulatedCluster[]
  /** Makes the clusters the legs of a split. Otherwise they are failover targets, in order. */
  weights?: number[] | undefined
  seconds?: number
  callers?: number
  /** The route's `RequestTimeout`. */
  timeout?: number
  /** The fraction of the calls that are a GET without a body. */
  safe?: number
  /** The least percentage of calls that must succeed. */
  goal?: number
  /** The highest percentage of calls that may leave their configured cluster. */
  maxMoved?: number
}

const atOnce = 0.005
const well: SimulatedCluster = {}
const dead: SimulatedCluster = { fault: () => atOnce }
const failing = (fraction: number): SimulatedCluster => ({ fault: (_, { luck }) => (luck < fraction ? atOnce : undefined) })
const deadBetween = (from: number, to: number): SimulatedCluster => ({ fault: now => (now >= from && now < to ? atOnce : undefined) })
const badPath: SimulatedCluster = { fault: (_, { kind }) => (kind < 0.2 ? atOnce : undefined) }

/** Returns an even split of two clusters with the same capacity, of which the first has a fault. */
function split(first: SimulatedCluster, capacity: number, callers = 1): Case {
  const scale = callers > 1 ? 10 : 1
  const clusters = [{ ...first, capacity: capacity * scale }, { capacity: capacity * scale }]
  return { rate: 64 * scale, callers, weights: [0.5, 0.5], clusters }
}

export const cases: Record<string, Case> = {
  'nothing is wrong': { rate: 50, clusters: [well, well], goal: 100, maxMoved: 0.01 },
  '1% of calls fail everywhere': { rate: 50, clusters: [failing(0.01), failing(0.01)], goal: 98.5, maxMoved: 2 },
  'one bad path, 20% of calls, fails everywhere': { rate: 50, clusters: [badPath, badPath], goal: 79, maxMoved: 20 },
  'the first answers 503': { rate: 50, seconds: 20, clusters: [dead, well], goal: 98 },
  'the first hangs': { rate: 50, seconds: 20, clusters: [{ fault: () => Infinity }, well], goal: 85 },
  'the first fails for 10 s, and gets its calls back': { rate: 50, clusters: [deadBetween(10, 20), well], goal: 99.5, maxMoved: 20 },
  'the first fails 30% of calls': { rate: 50, clusters: [failing(0.3), well], goal: 96 },
  'slow 503s, but 5% of calls work': { rate: 20, clusters: [{ fault: (_, { kind }) => (kind < 0.05 ? undefined : 1.5) }, well], goal: 95 },
  'the first two fail, the third is well': { rate: 50, seconds: 60, clusters: [dead, dead, well], goal: 98 },
  'the first answers 503, the second fails 10% of calls': { rate: 50, clusters: [dead, failing(0.1)], goal: 88 },
  'both fail for 10 s, and later the first fails 30% of calls': {
    rate: 50,
    clusters: [{ fault: (now, call) => (now < 10 ? dead : failing(now < 30 ? 0 : 0.3)).fault!(now, call) }, deadBetween(0, 10)],
    goal: 88,
  },
  'a rare caller with GETs': { rate: 0.05, seconds: 3600, safe: 1, clusters: [dead, well], goal: 95 },
  'a rare caller with POSTs': { rate: 0.05, seconds: 3600, clusters: [dead, well], goal: 85 },
  'the first sheds bursts, the standby is small': {
    rate: now => (now % 4 < 1 ? 130 : 30),
    clusters: [
      { capacity: 70, queue: 0.2 },
      { capacity: 15, queue: 0.2 },
    ],
    goal: 80,
  },
  'the first is at 150%, the second has room': {
    rate: 90,
    clusters: [
      { capacity: 60, queue: 0.2 },
      { capacity: 60, queue: 0.2 },
    ],
    goal: 90,
  },
  'a split at 80%: one leg fails for 1 s': { ...split(deadBetween(10, 11), 40), goal: 98 },
  'the same, with 20 callers': { ...split(deadBetween(10, 11), 40, 20), goal: 98 },
  'a split at 80%: one leg fails for good': { ...split(dead, 40), goal: 55 },
  'that, with 20 callers': { ...split(dead, 40, 20), goal: 55 },
  'a split at 40%: one leg fails for good': { ...split(dead, 80), goal: 98 },
}
