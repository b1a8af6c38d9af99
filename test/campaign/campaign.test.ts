// Two peered secure clusters under seeded changes of access and faults, while numbered calls flow: no call reaches an app after the mesh has reported
// that it cannot. One round runs by default, and 30 minutes with ISTHMUS_DEEP=1. ISTHMUS_SEED repeats the choices of a run, but not its timing.
import { rmSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { inOwnNetwork, missingForNetwork } from '../servers/network.ts'
import { isDeep, onlyDeep } from '../support/deep.ts'
import { loudly } from '../support/go-program.ts'
import { runSeed as seed } from '../support/seeded.ts'
import type { Options, Result } from './main.ts'

const seconds = isDeep ? 1800 : 0
const missing = missingForNetwork()
const options = { skip: loudly(missing && `${missing}: the campaign did not run`), timeout: (seconds + 900) * 1000 }
t.setTimeout(options.timeout)

/** A run that counts less has not tested enough. Operations and faults must each have run, too. */
const leastCounts = {
  'calls allowed': 200,
  'calls refused': 50,
  'calls refused with 403': 20,
  'calls of guests allowed': 20,
  'calls of guests refused': 5,
  'revocations enforced': 10,
  'probes after an enforced revocation': 20,
  'probes after an expiry': 2,
  'probes after an eviction': 8,
  'revoked shares named by a restore': 1,
  'join tokens revoked': 2,
  'calls to held addresses allowed': 20,
  ...(isDeep && { 'outages that check reported': 4, 'probes while a replaced server runs': 60, 'faults on quiet links': 2 }),
}

async function runCampaign(given: Options): Promise<Result> {
  let printed = ''
  const code = await inOwnNetwork(join(import.meta.dirname, 'main.js'), [JSON.stringify(given)], text => (printed += text))
  if (code !== 0) throw new Error(`the campaign ended with exit code ${code}; ISTHMUS_SEED=${given.seed}`)
  const result = JSON.parse(printed) as Result
  // The logs of unexpected violations are kept. All processes that wrote here have ended with their namespace.
  if (given.droppedCaller || Object.keys(result.violations).length === 0) rmSync(result.directory, { recursive: true })
  return result
}

t.test('access ends as reported, under faults', options, async t => {
  const { counts, violations, planned, directory } = await runCampaign({ seed, seconds, hasDrills: isDeep })
  t.comment(JSON.stringify({ seed, ...Object.fromEntries(Object.entries(counts).sort(([a], [b]) => a.localeCompare(b))) }))
  const examples = Object.entries(violations).map(([kind, all]) => [`${kind} (${all.length})`, all.slice(0, 3)])
  t.same(Object.fromEntries(examples), {}, `no violations with ISTHMUS_SEED=${seed}; otherwise the logs are in ${directory}`)
  for (const name of planned) t.ok(counts[name], `${name} has run`)
  for (const [name, least] of Object.entries(leastCounts)) t.ok((counts[name] ?? 0) >= least, `${name}: ${counts[name]}, at least ${least}`)
})

t.test('the checker reports revocations that are dropped', { ...options, skip: options.skip || onlyDeep }, async t => {
  const { violations } = await runCampaign({ seed: 1, seconds: 0, droppedCaller: 'c' })
  t.same(Object.keys(violations), ['served after a revocation'], 'it reports served calls, and nothing else')
  const callers = new Set(violations['served after a revocation']?.map(text => text.split(' ')[0]))
  t.same(callers, new Set(['c', 'c@east', 'c@west']), 'it names the intentions and shares of the dropped caller, and no others')
})
