/** Runs the selected scenarios: starts the processes for each hop, measures in rounds, and stops them. */
import { messageOf } from '../../src/lib/errors.ts'
import { scratchDirectory, wholly } from '../machine/scratch.ts'
import { startBackend, type Backend } from './backend.ts'
import { mintCertificates } from './certificates.ts'
import { measureMemory } from './memory.ts'
import { fieldOf, type Wish as FieldWish } from './contenders.ts'
import type { Absent, Ground, Protocol } from './pair.ts'
import { startPostgres } from './postgres.ts'
import { Records } from './records.ts'
import { scenarioReport, thisMachine, type Report, type ScenarioReport } from './report.ts'
import { runRounds, type Standing } from './rounds.ts'
import { hops, type Hop, type Scenario } from './scenarios.ts'

export interface Wish extends FieldWish {
  scenarios: readonly Scenario[]
  /** Also measure resident memory. */
  memory: boolean
  /** With everything on: see `Ground.production`. */
  isProduction?: boolean
  /** Replaces the usual app. */
  startApp?: () => Promise<Backend>
  /** Leaves out the direct call, which only latencies are compared with. */
  isCpuOnly?: boolean
  rounds: number
  seconds: number
  /** See `Plan`. */
  warmUpSeconds?: number
  progress(text: string): void
  /** Called when the contenders are known. */
  missing(absent: Absent): void
  /** Called after each scenario. */
  done(report: ScenarioReport): void
}

const protocols: Partial<Record<Hop, Protocol>> = { grpc: 'grpc', tcp: 'tcp', 'peer-tcp': 'tcp', postgres: 'tcp' }

export async function benchPath(wish: Wish): Promise<Report> {
  const directory = scratchDirectory()
  const backend = await (wish.startApp?.() ?? startBackend(directory))
  try {
    const certificates = await mintCertificates(directory)
    const production = wish.isProduction ? await Records.start(directory) : undefined
    const { rounds, seconds } = wish
    const report: Report = {
      machine: thisMachine(),
      backend: backend.kind,
      when: new Date().toISOString(),
      rounds,
      seconds,
      absent: [],
      scenarios: [],
      memory: [],
    }
    const missing: Missing = (name, reason) => {
      if (report.absent.some(each => each.name === name)) return
      report.absent.push({ name, reason })
      wish.missing({ name, reason })
    }
    for (const hop of hops) {
      const mine = wish.scenarios.filter(each => each.hop === hop)
      if (mine.length === 0) continue
      const postgres = hop === 'postgres' ? await startPostgres().catch((error: unknown) => missing(hop, messageOf(error))) : undefined
      if (hop === 'postgres' && !postgres) continue
      const ports = { ...backend, tcp: postgres?.port ?? backend.tcp }
      const ground: Ground = { directory, certificates, backend: ports, protocol: protocols[hop] ?? 'http', production }
      report.scenarios.push(...(await benchHop(hop, mine, ground, wish, missing).finally(() => postgres?.stop())))
    }
    if (wish.memory) {
      const ground: Ground = { directory, certificates, backend, protocol: 'http', production }
      report.memory = await measureMemory(ground, { ...wish, missing })
    }
    for (const name of production?.close() ?? []) missing(`the cost of recording (${name})`, 'nothing has arrived')
    return report
  } finally {
    await backend.stop()
  }
}

type Missing = (name: string, reason: string) => void

async function benchHop(hop: Hop, scenarios: readonly Scenario[], ground: Ground, wish: Wish, missing: Missing): Promise<ScenarioReport[]> {
  const field = fieldOf(hop, wish)
  field.absent.forEach(({ name, reason }) => missing(name, reason))
  const standings: Standing[] = []
  try {
    for (const contender of field.contenders) {
      if (wish.isCpuOnly && contender.name === 'direct') continue
      wish.progress(`starting ${contender.name}`)
      try {
        standings.push({ ...contender, pair: await wholly(() => contender.start(ground)) })
      } catch (error) {
        missing(`${contender.name} (${hop})`, messageOf(error))
      }
    }
    const reports: ScenarioReport[] = []
    for (const scenario of scenarios) {
      // The direct call is needed for latencies, and for what apps cost by themselves.
      const taking = standings.filter(({ name }) => !wish.isProduction || (name === 'direct' ? scenario.open : name !== 'node-tls'))
      const { results, failed } = await runRounds(scenario, taking, { ...wish, directory: ground.directory })
      failed.forEach((reason, name) => missing(`${name} (${scenario.name})`, reason))
      const answering = standings.filter(({ name }) => results.has(name))
      const report = scenarioReport(scenario, answering, results)
      reports.push(report)
      wish.done(report)
    }
    return reports
  } finally {
    await Promise.all(standings.map(({ pair }) => pair.stop()))
  }
}
