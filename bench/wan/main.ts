/** Measures calls between clusters over emulated WAN links, beside plain TCP and Envoy. Prints Markdown; progress goes to standard error. */
import { monitorEventLoopDelay } from 'node:perf_hooks'
import { Command, Option } from 'commander'
import { build, invalid, listOf } from '../flags.ts'
import { findEnvoy, versionOf } from '../machine/programs.ts'
import { progress } from '../machine/progress.ts'
import { protocols, type Protocol } from './client.ts'
import { fairness } from './fairness.ts'
import { blackout, failover, quiet, stalled } from './faults.ts'
import { job } from './job.ts'
import { enterNetwork, networkUnavailable, type Shape } from './network.ts'
import type { Part, Settings } from './part.ts'
import { ways } from './paths.ts'
import { beside, latency, throughput } from './speed.ts'

/** The parts of one stage mostly wait, and run side by side. `stalled` is last because it shrinks the socket buffers. */
const stages: Record<string, Part>[] = [
  { throughput },
  { latency },
  { blackout, quiet, failover },
  { beside },
  { job },
  { fairness },
  { stalled },
]
const partNames = stages.flatMap(stage => Object.keys(stage))

const positive = (text: string) => (Number(text) > 0 ? Number(text) : invalid('Give a number above 0.'))

function shape(text: string): Shape {
  const [, rtt, rate, loss = 0] =
    /^([1-9]\d*):(\d*\.?\d+)(?::(\d*\.?\d+))?$/.exec(text) ?? invalid('Write RTT:RATE[:LOSS], such as 250:100:2.')
  return { rtt: Number(rtt), rate: Number(rate), loss: Number(loss) }
}

const command = new Command('bench:wan')
  .option('--only <parts>', 'parts to run', listOf(partNames), partNames)
  .addOption(new Option('--way <way>', "how isthmus reaches the exporter's gateway").choices(ways).default('direct'))
  .option('--protocols <list>', 'protocols of the service', listOf(protocols), [...protocols])
  .option('--links <list>', 'link shapes, each as RTT:RATE[:LOSS] in ms, Mbit/s and percent', text => text.split(',').map(shape))
  .addOption(new Option('--cc <name>', 'TCP congestion control on the links').choices(['cubic', 'bbr']).default('cubic'))
  .option('--build <dist>', 'measure another build of isthmus', build)
  .option('--caller-build <dist>', "the same for the caller's cluster only", build)
  .option('--exporter-build <dist>', "the same for the exporter's cluster only", build)
  .option('--idle <seconds>', 'idle time in the parts latency, quiet and failover', positive, 70)
  .option('--seconds <seconds>', 'measuring time in the parts throughput, beside, fairness and stalled', positive)
  .option('--no-envoy', 'leave Envoy out')
const options = command.parse().opts<{
  only: string[]
  way: (typeof ways)[number]
  protocols: Protocol[]
  links?: Shape[]
  cc: string
  build?: string
  callerBuild?: string
  exporterBuild?: string
  idle: number
  seconds?: number
  envoy: boolean
}>()

const unavailable = networkUnavailable()
if (unavailable) command.error(unavailable)
enterNetwork()

const settings: Settings = {
  way: options.way,
  protocols: options.protocols,
  shapes: options.links,
  congestionControl: options.cc,
  builds: { caller: options.callerBuild ?? options.build, exporter: options.exporterBuild ?? options.build },
  idleSeconds: options.idle,
  seconds: options.seconds,
  envoy: options.envoy ? findEnvoy() : undefined,
}
const envoyVersion = settings.envoy ? versionOf(settings.envoy, '--version') : 'NOT MEASURED'
console.log(`Way: ${options.way}. Congestion control: ${options.cc}. Node ${process.versions.node}, Envoy ${envoyVersion}.\n`)

for (const stage of stages) {
  const measurements: (() => Promise<void>)[] = []
  for (const [name, part] of Object.entries(stage).filter(([each]) => options.only.includes(each))) {
    try {
      const paths = await part.start(settings)
      measurements.push(async () => {
        progress(`measuring ${name}`)
        console.log(`${await part.measure(paths, settings)}\n`)
        for (const path of paths) path.stop()
      })
    } catch (error) {
      console.log(`${name}: NOT MEASURED: ${String(error)}\n`)
      process.exitCode = 1
    }
  }
  const pauses = monitorEventLoopDelay({ resolution: 50 })
  pauses.enable()
  await Promise.all(measurements.map(measure => measure()))
  pauses.disable()
  if (pauses.max > 300e6) progress(`the client was paused for up to ${Math.round(pauses.max / 1e6)} ms: repeat this on an idle machine`)
}
progress('done')
process.exit()
