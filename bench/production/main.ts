/**
 * `npm run bench -- production`: the table of docs/performance.md. Everything is on, as in production: ACLs, access logs, traces of 1 % of the requests, three servers and client
 * agents. The peers log and trace, too, as far as they can.
 */
import { setTimeout as delay } from 'node:timers/promises'
import { parseArgs } from 'node:util'
import { messageOf } from '../../src/lib/errors.ts'
import { consulBin } from '../../test/interop/consul-process.ts'
import { progress } from '../machine/progress.ts'
import { scratchDirectory } from '../machine/scratch.ts'
import { benchPath } from '../path/bench.ts'
import { thisMachine } from '../path/report.ts'
import { chosen } from '../path/scenarios.ts'
import { machineLine, missingLine } from '../path/table.ts'
import { measureAnswers, prepareAnswers, type Figure } from './answers.ts'
import { ProductionCluster } from './cluster.ts'
import { pathRows } from './path-rows.ts'
import { prepareRest, restMs } from './rest.ts'
import { measureStarts, prepareProxies } from './starts.ts'
import { rowLine, tableHead, type Row } from './table.ts'

const usage = `npm run bench -- production [--rounds 9] [--seconds 1] [--only starts,answers,small-64]

--only  starts, rest (memory), answers (of agents), and scenarios of bench:path
It takes about 40 minutes, and needs etcd. CONSUL_BIN names a Consul to measure beside, ENVOY_BIN an Envoy.
"npm run bench -- list" shows the other benchmarks.`

const { values } = parseArgs({
  options: {
    rounds: { type: 'string', default: '9' },
    seconds: { type: 'string', default: '1' },
    only: { type: 'string' },
    help: { type: 'boolean', short: 'h', default: false },
  },
})
const [rounds, seconds] = [Number(values.rounds), Number(values.seconds)]
if (values.help || ![rounds, seconds].every(each => Number.isInteger(each) && each > 0)) {
  console.log(usage)
  process.exit(values.help ? 0 : 2)
}
const ofAgents = ['starts', 'rest', 'answers']
const only = values.only?.split(',')
/** Until Node has compiled what is used often. */
const warmUpSeconds = 6

const absent = new Set<string>()
const missing = (name: string, reason: string) => void absent.add(missingLine({ name, reason }))
const print = (rows: Row[]) => rows.forEach(row => console.log(rowLine(row)))

/** Measures isthmus, which is the first, and Consul in turns. What Consul's proxies cost is Envoy's. */
async function inTurns(measures: (() => Promise<Figure[]>)[]): Promise<Row[]> {
  const all = measures.map((): Figure[][] => [])
  for (let round = 0; round < rounds; round++) {
    progress(`agents: round ${round + 1} of ${rounds}`)
    const order = [...measures.keys()]
    for (const i of round % 2 === 0 ? order : order.toReversed()) all[i]!.push(await measures[i]!())
  }
  return rowsOf(all)
}

/** From the figures of each product and round. */
function rowsOf(all: Figure[][][]): Row[] {
  return all[0]![0]!.map(({ what, unit }) => {
    const [isthmus, theirs] = all.map(each => each.flatMap(figures => figures.find(figure => figure.what === what)?.value ?? []))
    const peer = /^(?:sidecar|mesh gateway):/.test(what) ? 'envoy' : 'consul'
    return { what, unit, rounds: { isthmus: isthmus!, ...(theirs?.length && { [peer]: theirs }) } }
  })
}

async function startClusters(directory: string): Promise<ProductionCluster[]> {
  if (!consulBin) missing('consul', 'name it with CONSUL_BIN')
  progress('starting the clusters')
  const clusters: ProductionCluster[] = []
  for (const product of consulBin ? (['isthmus', 'consul'] as const) : (['isthmus'] as const))
    clusters.push(await ProductionCluster.start({ product, directory, datacenter: 'dc1' }))
  return clusters
}

async function benchRest(): Promise<void> {
  const directory = scratchDirectory()
  const clusters = await startClusters(directory)
  const reads = []
  for (const cluster of clusters) {
    reads.push(await prepareRest(cluster, directory, rounds))
    await prepareAnswers(cluster)
  }
  progress(`resting for ${restMs / 1000} s`)
  await delay(restMs)
  print(rowsOf(await Promise.all(reads.map(read => read()))))
  await Promise.all(clusters.map(each => each.stop()))
}

async function benchAgents(parts: string[]): Promise<void> {
  const directory = scratchDirectory()
  const clusters = await startClusters(directory)
  for (const cluster of clusters) {
    await cluster.addClient()
    await cluster.addClient()
    await prepareAnswers(cluster)
  }
  if (parts.includes('starts')) {
    const proxies = await Promise.all(clusters.map(cluster => prepareProxies(cluster, directory)))
    const measures = clusters.map((cluster, i) => () => measureStarts(cluster, proxies[i]!))
    // The first start writes the code caches.
    for (const measure of measures) await measure()
    print(await inTurns(measures))
  }
  if (parts.includes('answers')) {
    for (const cluster of clusters) await measureAnswers(cluster, { seconds: warmUpSeconds, directory, missing })
    print(await inTurns(clusters.map(cluster => () => measureAnswers(cluster, { seconds, directory, missing }))))
  }
  await Promise.all(clusters.map(each => each.stop()))
}

async function main(): Promise<void> {
  // With this variable, Node parses all root certificates before it runs any program.
  delete process.env['NODE_EXTRA_CA_CERTS']
  const { scenarios } = chosen(only?.filter(name => !ofAgents.includes(name)))
  console.log(tableHead)
  await benchPath({
    // In the hop `peer`, nginx and HAProxy have one proxy fewer than isthmus, which this table could not show.
    scenarios: scenarios.filter(({ hop }) => only !== undefined || hop !== 'peer'),
    memory: false,
    isProduction: true,
    rounds,
    seconds,
    nodes: [],
    builds: [],
    against: ['nginx', 'haproxy', 'envoy'],
    progress,
    missing: ({ name, reason }) => missing(name, reason),
    done: report => print(pathRows(report)),
  })
  const parts = ofAgents.filter(name => only?.includes(name) ?? true)
  if (parts.some(name => name !== 'rest')) await benchAgents(parts)
  if (parts.includes('rest')) await benchRest()
  console.log(['', machineLine(thisMachine()), `${rounds} rounds of ${seconds} s`, ...absent].join('\n'))
}

try {
  await main()
  process.exit(0)
} catch (error) {
  console.error(messageOf(error))
  process.exit(1)
}
