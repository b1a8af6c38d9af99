/**
 * Runs scenarios in rounds. Each round measures every contender once, in random order, so that changes of the machine affect all of them. The result is the CPU time of the
 * pair's processes divided by the number of responses.
 */
import { messageOf } from '../../src/lib/errors.ts'
import { shuffled } from '../../src/lib/shuffled.ts'
import { cpuMicros, isNode } from '../machine/process.ts'
import type { Loaded } from './load.ts'
import type { Pair } from './pair.ts'
import type { Scenario } from './scenarios.ts'

export interface Standing {
  name: string
  ours: boolean
  isVariant?: boolean
  version: string
  pair: Pair
}

/** Result of a contender in a round. */
export interface Round extends Loaded {
  /** Microseconds of CPU time for each request, by process and in total. */
  cpu: Record<string, number>
  cpuMicros: number
  besideMicros: Record<string, number>
}

export type Rounds = Map<string, Round[]>

export interface Plan {
  rounds: number
  seconds: number
  directory: string
  /** Replaces the adaptive warm-up of Node programs by one run of this length. */
  warmUpSeconds?: number
  progress(text: string): void
}

/**
 * Warm-up, because only the steady state is measured: a JIT compiles the code of a scenario late if there are few requests. Runs are repeated for `requests`, and until one is not
 * cheaper than the one before it, with a tolerance of `settled`, at most `runs` times.
 */
const warmUp = { seconds: 3, settled: 0.03, runs: 8, requests: 10_000 } as const

/**
 * A round with failures is repeated for all contenders, because a machine can stall for a second. A contender that fails twice in a row is excluded from then on;
 * `failed` has the reason.
 */
export async function runRounds(
  scenario: Scenario,
  all: readonly Standing[],
  plan: Plan,
): Promise<{ results: Rounds; failed: Map<string, string> }> {
  const results: Rounds = new Map()
  const failed = new Map<string, string>()
  for (const { name, pair } of all) {
    plan.progress(`${scenario.name}: ${name} warms up`)
    const warm = await attempt(() => warmedUp(scenario, pair, plan))
    if (typeof warm === 'string') failed.set(name, warm)
    else results.set(name, [])
  }
  for (let round = 0; round < plan.rounds; round++) {
    plan.progress(`${scenario.name}: round ${round + 1} of ${plan.rounds}`)
    const taking = all.filter(({ name }) => results.has(name))
    // In a rotation, each contender would always follow the same one, which could bias its results.
    const inTurn = shuffled(taking)
    let outcomes = await runRound(scenario, inTurn, plan)
    if ([...outcomes.values()].some(each => typeof each === 'string')) outcomes = await runRound(scenario, inTurn, plan)
    for (const [name, outcome] of outcomes) {
      if (typeof outcome !== 'string') results.get(name)!.push(outcome)
      else {
        failed.set(name, outcome)
        results.delete(name)
      }
    }
  }
  return { results, failed }
}

async function warmedUp(scenario: Scenario, pair: Pair, plan: Plan): Promise<void> {
  if (!pair.processes.some(({ pid }) => isNode(pid)))
    return void (await measure(scenario, pair, { ...plan, seconds: Math.min(1, plan.seconds) }))
  if (plan.warmUpSeconds !== undefined) return void (await measure(scenario, pair, { ...plan, seconds: plan.warmUpSeconds }))
  let last = Infinity
  for (let run = 0, sent = 0; run < warmUp.runs; run++) {
    const { cpuMicros: cost, requests } = await measure(scenario, pair, { ...plan, seconds: warmUp.seconds })
    sent += requests
    if (sent >= warmUp.requests && cost > last * (1 - warmUp.settled)) return
    last = cost
  }
}

/** The results of all contenders, or the reason why the round is invalid. */
async function runRound(scenario: Scenario, inTurn: readonly Standing[], plan: Plan): Promise<Map<string, Round | string>> {
  const outcomes = new Map<string, Round | string>()
  for (const { name, pair } of inTurn) outcomes.set(name, await attempt(() => measure(scenario, pair, plan)))
  return outcomes
}

async function attempt<T>(run: () => Promise<T>): Promise<T | string> {
  try {
    return await run()
  } catch (error) {
    return messageOf(error)
  }
}

async function measure(scenario: Scenario, pair: Pair, plan: Plan): Promise<Round> {
  const beside = pair.beside ?? []
  const before = [...pair.processes, ...beside].map(({ pid }) => cpuMicros(pid))
  const loaded = await answered(scenario.run(pair.port, plan.seconds, plan.directory))
  const used = [...pair.processes, ...beside].map(({ pid }, i) => cpuMicros(pid) - before[i]!)
  const perRequest = (i: number) => used[i]! / loaded.requests
  const cpu = Object.fromEntries(pair.processes.map(({ role }, i) => [role, perRequest(i)]))
  return {
    ...loaded,
    cpu,
    cpuMicros: Object.values(cpu).reduce((sum, each) => sum + each, 0),
    besideMicros: Object.fromEntries(beside.map(({ role }, i) => [role, perRequest(pair.processes.length + i)])),
  }
}

/** Failed requests are cheaper than successful ones, so results with more than a few failures are invalid. */
const maxErrorShare = 0.01

async function answered(run: Promise<Loaded>): Promise<Loaded> {
  const loaded = await run
  const { requests, errors, seconds } = loaded
  if (requests === 0) throw new Error(`not one request was answered in ${seconds.toFixed(1)} s (${errors} errors)`)
  if (errors > requests * maxErrorShare) throw new Error(`${errors} errors in ${requests} requests`)
  return loaded
}
