/**
 * `npm run bench:start`: the CPU time of starting an agent and of short commands, beside a bare Node, an older build, and Consul if CONSUL_BIN is set. All
 * contenders take turns in each round. The first round is not counted: it writes the code caches.
 */
import { cpus } from 'node:os'
import { join, resolve } from 'node:path'
import { parseArgs } from 'node:util'
import { consulBin } from '../../test/interop/consul-process.ts'
import { dist, versionOf } from '../machine/programs.ts'
import { pairedRatio, summarise } from '../path/statistics.ts'
import { aligned } from '../path/table.ts'
import { commandMs } from '../machine/command-cpu.ts'
import { measureRound, type Contender } from './round.ts'

const usage = `usage: npm run bench:start -- [--rounds 9] [--node PATH] [--build DIST] [--uncached]
  --node      the Node that runs isthmus; default: this one
  --build     the dist of another build to measure beside
  --uncached  also measure this build without its code cache
CONSUL_BIN names a Consul to measure beside`

const { values: flags } = parseArgs({
  options: {
    rounds: { type: 'string', default: '9' },
    node: { type: 'string', default: process.execPath },
    build: { type: 'string' },
    uncached: { type: 'boolean' },
    help: { type: 'boolean' },
  },
})
const rounds = Number(flags.rounds)
if (flags.help || !Number.isInteger(rounds) || rounds < 1) {
  console.log(usage)
  process.exit(flags.help ? 0 : 2)
}

// With this variable, Node parses all root certificates before it runs any program.
delete process.env['NODE_EXTRA_CA_CERTS']

const isthmus = (name: string, build: string, env = {}): Contender => ({
  name,
  program: [flags.node, join(resolve(build), 'bin', 'isthmus.js')],
  env,
})
const contenders = [
  isthmus('isthmus', dist),
  ...(flags.uncached ? [isthmus('uncached', dist, { NODE_DISABLE_COMPILE_CACHE: '1' })] : []),
  ...(flags.build ? [isthmus('other build', flags.build)] : []),
  ...(consulBin ? [{ name: 'consul', program: [consulBin], env: {} }] : []),
]

const bare: number[] = []
const results = new Map(contenders.map(each => [each, [] as Map<string, number>[]]))
for (let round = 0; round <= rounds; round++) {
  for (const contender of round % 2 === 0 ? contenders : contenders.toReversed()) {
    const figures = await measureRound(contender)
    if (round === 0) continue
    results.get(contender)!.push(figures)
    bare.push(await commandMs([flags.node, '-e', '0'], {}))
  }
}

function spread(values: number[]): string {
  const { median, p25, p75 } = summarise(values)
  return `${median.toFixed(0)} [${p25.toFixed(0)}-${p75.toFixed(0)}]`
}

function ratio(ours: number[], theirs: number[]): string {
  const { median, low, high } = pairedRatio(ours, theirs)
  return `${median.toFixed(2)} (${low.toFixed(2)}-${high.toFixed(2)})`
}

const rows = [...results.get(contenders[0]!)![0]!.keys()].map(name => {
  const [ours, ...others] = contenders.map(each => results.get(each)!.map(figures => figures.get(name)!))
  return [name, spread(ours!), ...others.flatMap(theirs => [spread(theirs), ratio(ours!, theirs)])]
})
console.log(`${cpus()[0]?.model}, ${cpus().length} cores, Node ${versionOf(flags.node, '--version')}, ${rounds} rounds`)
console.log('ms of CPU, user and system, all threads: median [middle half]; ratio of isthmus to it (95 % interval)')
console.log(aligned([['', 'isthmus', ...contenders.slice(1).flatMap(({ name }) => [name, 'ratio'])], ['node -e 0', spread(bare)], ...rows]))
if (!consulBin) console.log('NOT MEASURED: consul: name it with CONSUL_BIN')
