/**
 * Measures how well calls are routed across peerings while instances and clusters misbehave, beside Consul with Envoy. Prints Markdown;
 * progress goes to standard error. Exits with 1 if this build misses a goal.
 */
import { Command } from 'commander'
import { build, listOf } from '../flags.ts'
import { dist, findEnvoy, versionOf } from '../machine/programs.ts'
import { progress } from '../machine/progress.ts'
import { enterNetwork, networkUnavailable } from '../wan/network.ts'
import { cases, runCase, type CaseName } from './cases.ts'
import type { Product } from './cluster.ts'
import { Lab, type Setting } from './lab.ts'
import { costOf } from './scale.ts'

const commonCases: CaseName[] = ['late-sidecar', 'hung-instance', 'sticky', 'failing-peer']
const parts: Record<string, Setting & { title: string; cases: CaseName[] }> = {
  http: { title: 'HTTP', protocol: 'http', rtt: 1, cases: Object.keys(cases) as CaseName[] },
  grpc: { title: 'gRPC', protocol: 'grpc', rtt: 1, cases: [...commonCases, 'hung-peer'] },
  tcp: { title: 'TCP', protocol: 'tcp', rtt: 1, cases: ['late-sidecar', 'weights'] },
  nat: { title: 'HTTP, NAT', protocol: 'http', rtt: 1, nat: true, cases: commonCases },
  far: { title: 'HTTP, 80 ms', protocol: 'http', rtt: 80, cases: commonCases },
}
const partNames = [...Object.keys(parts), 'scale']

const command = new Command('bench -- routing')
  .option('--only <parts>', 'parts to run', listOf(partNames), partNames)
  .option('--cases <names>', 'cases to run', listOf(Object.keys(cases)), Object.keys(cases))
  .option('--build <dist>', 'also measure another build of isthmus', build)
  .option('--no-consul', 'leave Consul out')
const options = command.parse().opts<{ only: string[]; cases: string[]; build?: string; consul: boolean }>()

const unavailable = networkUnavailable()
if (unavailable) command.error(unavailable)
enterNetwork()

const [consul, envoy] = [options.consul ? process.env['CONSUL_BIN'] : undefined, findEnvoy()]
const products: Product[] = [{ name: 'isthmus', build: dist }]
if (options.build) products.push({ name: options.build, build: options.build })
if (consul && envoy)
  products.push({ name: `Consul ${versionOf(consul, 'version')}, Envoy ${versionOf(envoy, '--version')}`, consul, envoy })
else console.log('Consul: NOT MEASURED: it needs CONSUL_BIN and an Envoy.\n')

const printRow = (...cells: (string | number)[]) => console.log(`| ${cells.join(' | ')} |`)
const printHead = (...cells: string[]) => console.log(`| ${cells.join(' | ')} |\n|${'---|'.repeat(cells.length)}`)

/** The products run side by side, because the load is light. Consul cannot call a peer behind NAT. */
async function measurePart({ title, cases: all, ...setting }: (typeof parts)[string]): Promise<void> {
  const names = all.filter(name => options.cases.includes(name))
  if (names.length === 0) return
  progress(`starting ${title}`)
  const labs: (Lab | undefined)[] = []
  for (const product of products) labs.push(setting.nat && 'consul' in product ? undefined : await Lab.start(product, setting))
  for (const name of names) {
    const { what, goal } = cases[name]
    const results = await Promise.all(labs.map(async lab => lab && Math.round(await runCase(lab, name))))
    printRow(title, what, ...results.map(result => (result === undefined ? '-' : `${result}%`)), `${goal}%`)
    if (results[0]! >= goal) continue
    progress(`${name} has missed its goal`)
    process.exitCode = 1
  }
  for (const lab of labs) lab?.stop()
}

const chosen = Object.entries(parts).filter(([name]) => options.only.includes(name))
if (chosen.length > 0) printHead('Calls', 'Case', ...products.map(({ name }) => name), 'Goal')
for (const [, part] of chosen) await measurePart(part)

if (options.only.includes('scale')) {
  console.log()
  printHead('Instances', 'Product', "Caller's connections", "Caller's memory, MiB", 'Bytes per change of health')
  for (const instances of [10, 1000]) {
    for (const product of products) {
      const { connections, memoryMiB, bytesPerChange } = await costOf(product, instances)
      printRow(instances, product.name, connections, memoryMiB.toFixed(0), bytesPerChange.toFixed(0))
    }
  }
}
progress('done')
process.exit()
