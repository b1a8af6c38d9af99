/** Measures the CPU of a sidecar pair for each kind of call, with the pairs and rounds of the path benchmark. */
import { join } from 'node:path'
import { freePorts } from '../../../test/support/free-ports.ts'
import type { Running } from '../../../test/support/processes.ts'
import { startOn } from '../../machine/programs.ts'
import { progress } from '../../machine/progress.ts'
import type { Backend } from '../backend.ts'
import { benchPath } from '../bench.ts'
import { listening } from '../listening.ts'
import type { Loaded } from '../load.ts'
import type { Absent } from '../pair.ts'
import type { ScenarioReport } from '../report.ts'
import type { Scenario } from '../scenarios.ts'
import { missingLine } from '../table.ts'
import { callers, kinds, type Kind } from './kinds.ts'

export interface CallOptions {
  /** Names of kinds; the default is all. */
  only?: readonly string[] | undefined
  rounds?: number | undefined
  seconds?: number | undefined
  warmUpSeconds?: number | undefined
  /** dist directories of further builds. */
  builds?: string[] | undefined
  /** The default is Envoy. */
  against?: 'envoy'[]
}

export interface CallRow {
  name: string
  what: string
  /** Median CPU of both proxies for one call, in microseconds. Envoy's is undefined if it could not be measured. */
  isthmusMicros: number
  envoyMicros: number | undefined
  /** The ratios of each build to Envoy, and of this build to the others. */
  ratios: ScenarioReport['ratios']
}

/** A call that takes this much longer than its round has hung. */
const graceMs = 30_000

/** Fails if isthmus fails a call, or delivers a wrong byte. */
export async function measureCalls(options: CallOptions = {}): Promise<CallRow[]> {
  const { only, rounds = 9, seconds = 0.4, warmUpSeconds = 4, builds = [], against = ['envoy'] } = options
  const [clientPort] = (await freePorts(1)) as [number]
  const client = await startProgram('client.js', [clientPort])
  const scenarios = kinds.filter(({ name }) => only?.includes(name) ?? true).map(kind => scenarioOf(kind, clientPort))
  const failures: Absent[] = []
  const report = await benchPath({
    scenarios,
    startApp,
    isCpuOnly: true,
    memory: false,
    rounds,
    seconds,
    warmUpSeconds,
    nodes: [],
    builds,
    against,
    progress,
    missing: each => (each.name.startsWith('isthmus') ? failures.push(each) : console.error(missingLine(each))),
    done: () => {},
  }).finally(() => client.stop())
  if (failures.length > 0) throw new Error(failures.map(missingLine).join('\n'))
  return report.scenarios.map(({ name, what, measured, ratios }) => {
    const microsOf = (contender: string) => measured.find(each => each.name === contender)?.cpuMicros.median
    return { name, what, isthmusMicros: microsOf('isthmus')!, envoyMicros: microsOf('envoy'), ratios }
  })
}

function scenarioOf({ name, what, protocol }: Kind, clientPort: number): Scenario {
  async function run(port: number, seconds: number): Promise<Loaded> {
    const signal = AbortSignal.timeout(Math.ceil(seconds * 1000) + graceMs)
    const response = await fetch(`http://127.0.0.1:${clientPort}/${name}?port=${port}&seconds=${seconds}`, { signal })
    if (!response.ok) throw new Error(await response.text())
    return (await response.json()) as Loaded
  }
  return { name, what, hop: protocol, connections: callers, run }
}

async function startApp(): Promise<Backend> {
  const [http, grpc, tcp] = (await freePorts(3)) as [number, number, number]
  const app = await startProgram('app.js', [http, grpc, tcp])
  return { kind: 'node', http, grpc, tcp, stop: () => app.stop() }
}

/** The program must listen on its first port last. */
async function startProgram(file: string, ports: number[]): Promise<Running> {
  const running = startOn('load', process.execPath, [join(import.meta.dirname, file), ...ports.map(String)])
  await listening(running, ports[0]!)
  return running
}
