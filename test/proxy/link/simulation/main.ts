/**
 * Runs the link simulation for many seeds, and prints a digest of each trace. A refactoring must not change the digests. `--trace` prints
 * the dials, segments and closes themselves; a segment of 34 or 39 bytes is a ping or its answer.
 */
import { hash } from 'node:crypto'
import { parseArgs } from 'node:util'
import { setupOf, simulate } from './scenario.ts'

const { values } = parseArgs({
  options: { seed: { type: 'string', default: '0' }, seeds: { type: 'string', default: '1' }, trace: { type: 'boolean' } },
})
for (let seed = Number(values.seed); seed < Number(values.seed) + Number(values.seeds); seed += 1) {
  const { violations, trace } = await simulate(seed)
  const { way, protocol } = setupOf(seed)
  if (values.trace) console.log(trace.join('\n'))
  console.log(`seed ${seed}, ${protocol}, ${way}: ${trace.length} events, digest ${hash('sha256', trace.join()).slice(0, 16)}`)
  for (const each of violations.slice(0, 3)) console.log(`  ${each}`)
  if (violations.length > 0) process.exitCode = 1
}
