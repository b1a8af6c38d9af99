/** `npm run trial`: a cluster of three servers under load and faults, judged by its answers. Prints what was found as JSON. */
import { mkdirSync } from 'node:fs'
import { join, resolve } from 'node:path'
import { parseArgs } from 'node:util'
import { buildGoProgram } from '../support/go-program.ts'
import { temporaryDirectory } from '../support/temporary-directory.ts'
import { missingForNetwork } from './network.ts'
import { runTrial } from './trial.ts'

const usage = `npm run trial -- [--seconds 600] [--every 15] [--seed N] [--consul] [--clocks +10s,+0s,+0s] [--keep DIRECTORY]

--every is the time between two faults, 0 for none; --consul tries the Consul of CONSUL_BIN instead of isthmus; --clocks says what the clock of each server is
ahead (with libfaketime); --keep writes the history, pictures of
wrong ones, and the logs. It needs Linux, Go, and etcd in the PATH or as ETCD_BIN.`

const { values } = parseArgs({
  options: {
    seconds: { type: 'string', default: '600' },
    every: { type: 'string', default: '15' },
    seed: { type: 'string', default: String(Date.now() % 1_000_000) },
    consul: { type: 'boolean', default: false },
    clocks: { type: 'string' },
    keep: { type: 'string' },
    help: { type: 'boolean', short: 'h', default: false },
  },
})
if (values.help) {
  console.log(usage)
  process.exit(0)
}
const consulBin = process.env['CONSUL_BIN']
if (values.consul && consulBin === undefined) throw new Error('name the Consul with CONSUL_BIN')
const directory = temporaryDirectory('judge')
const judge = join(directory, 'judge')
const missing = missingForNetwork() ?? (await buildGoProgram('linearizability', judge, 'nothing can be judged'))
if (missing !== undefined) throw new Error(missing)
const keep = values.keep === undefined ? undefined : resolve(values.keep)
if (keep !== undefined) mkdirSync(keep, { recursive: true })
const [seconds, everySeconds, seed] = [values.seconds, values.every, values.seed].map(Number) as [number, number, number]
console.log(`seed ${seed}`)
const findings = await runTrial(
  {
    seed,
    seconds,
    everySeconds,
    judge,
    ...(values.consul && { consulBin: consulBin! }),
    ...(values.clocks !== undefined && { clocks: values.clocks.split(',') }),
    ...(keep !== undefined && { keep }),
  },
  text => process.stdout.write(text),
)
console.log(JSON.stringify(findings, undefined, 2))
process.exitCode = findings.verdict.faults.length + findings.surprises.length > 0 ? 1 : 0
