/**
 * Peering in simulated time: many runs with changing clusters, a network that drops, delays and cuts, and processes that crash. A
 * failure names its seed; `npm run simulate -- --seed N --trace` replays it.
 */
import { createHash } from 'node:crypto'
import { setFlagsFromString } from 'node:v8'
import { runInNewContext } from 'node:vm'
import t from 'tap'
import { isDeep } from '../../../support/deep.ts'
import { runSeed } from '../../../support/seeded.ts'
import { defects } from './simulation/defects.ts'
import { cutEveryMinute } from './simulation/scenario.ts'
import { simulate } from './simulation/simulate.ts'

const limitMs = 3_600_000
t.setTimeout(limitMs)

const seeds = isDeep ? 2000 : 10

void t.test(`the invariants hold for ${seeds} seeds`, { timeout: limitMs }, async t => {
  const failed: string[] = []
  let messages = 0
  for (let seed = runSeed; seed < runSeed + seeds && failed.length < 5; seed += 1) {
    const outcome = await simulate({ seed })
    messages += outcome.messages
    if (outcome.violations.length > 0) failed.push(`seed ${seed}: ${outcome.violations[0]}`)
  }
  t.same(failed, [], 'npm run simulate -- --seed N --trace shows what happened')
  t.ok(messages > 20 * seeds, `${messages} messages were exchanged`)
})

const seedsOfServers = isDeep ? 500 : 5

void t.test(`with three servers a cluster, they hold for ${seedsOfServers} seeds`, { timeout: limitMs }, async t => {
  const failed: string[] = []
  for (let seed = runSeed; seed < runSeed + seedsOfServers && failed.length < 5; seed += 1) {
    const { violations } = await simulate({ seed, servers: 3 })
    if (violations.length > 0) failed.push(`seed ${seed}: ${violations[0]}`)
  }
  t.same(failed, [], 'npm run simulate -- --servers 3 --seed N --trace shows what happened')
})

void t.test('a seed gives the same run every time, and another seed another', async t => {
  const traceOf = async (seed: number): Promise<string> => {
    const hash = createHash('sha256')
    await simulate({ seed, trace: line => hash.update(`${line}\n`) })
    return hash.digest('hex')
  }
  const [first, again, other] = [await traceOf(5), await traceOf(5), await traceOf(6)]
  t.equal(first, again)
  t.not(first, other)
})

void t.test('a defect between the clusters is found', async t => {
  for (const { name, found, make } of defects) {
    let seed = 0
    let violations: string[] = []
    while (violations.length === 0 && seed < 100) {
      seed += 1
      ;({ violations } = await simulate({ seed, tamper: make() }))
    }
    t.match(violations[0] ?? 'nothing', found, `${name}: seed ${seed}`)
  }
})

const hours = isDeep ? 24 : 2

void t.test(`${hours} h with a cut every minute leave the clusters right and the memory flat`, { timeout: limitMs }, async t => {
  setFlagsFromString('--expose-gc')
  const collect = runInNewContext('gc') as () => void
  const heapMiB: number[] = []
  const sample = (): void => {
    collect()
    heapMiB.push(process.memoryUsage().heapUsed / 1024 / 1024)
  }
  const { violations, simulatedMs } = await simulate({ seed: 24, scenario: cutEveryMinute(hours, sample) })
  t.same(violations, [])
  t.ok(simulatedMs >= hours * 3_600_000)
  t.equal(heapMiB.length, hours)
  t.ok(heapMiB.at(-1)! - heapMiB[0]! < 4, `heap by the hour, MiB: ${heapMiB.map(each => each.toFixed(1)).join(' ')}`)
})
