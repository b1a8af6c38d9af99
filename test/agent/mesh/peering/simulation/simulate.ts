/**
 * One simulation from one seed: peers clusters, runs events, restores everything and checks that the clusters converge. The same seed
 * always gives the same run.
 */
import { newRoot } from '../../../../../src/agent/identity/ca/root.ts'
import { defaultConfig, readSettings } from '../../../../../src/agent/identity/ca/configuration.ts'
import type { ReplicationMessage } from '../../../../../src/wire/gen/peerstream.ts'
import { Cluster } from './cluster.ts'
import { Dice } from './dice.ts'
import { Invariants, type Way } from './invariants.ts'
import { Network, type Passing } from './network.ts'
import { Operators, type Pair } from './operators.ts'
import { anything, furnish, type World } from './scenario.ts'
import { Timeline } from './timeline.ts'
import { describe, WireMonitor } from './wire-monitor.ts'

export interface SimulationOptions {
  seed: number
  /** Of each cluster. Default: 1. */
  servers?: number
  /** Receives a line for every message and event. */
  trace?: (line: string) => void
  /** The events before the clusters must converge. Default: random ones. */
  scenario?: (world: World) => Promise<void>
  /** An injected defect, for tests of the simulation itself. */
  tamper?: (passing: Passing) => ReplicationMessage | undefined
}

export interface Outcome {
  seed: number
  /** Empty on success. */
  violations: string[]
  simulatedMs: number
  events: number
  messages: number
  largestBytes: number
}

const maxViolations = 10
/** Replaces random ids, so that a trace is the same every time. */
const uuid = /[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}/g
/** Longer than the silence timeout and the longest wait of a dialer. */
const restMs = 900_000
/** The clusters must stay converged for this long. */
const calmMs = 20_000
const checkEveryMs = 10_000
const restCheckMs = 5000

let roots: Promise<string[]> | undefined

/** Shared by all runs: certificates are expensive, and their content does not matter. */
function rootPems(): Promise<string[]> {
  const settings = readSettings(defaultConfig)
  roots ??= Promise.all(
    Array.from({ length: 9 }, async (_, serial) => {
      const { root } = await newRoot({ clusterId: 'simulation', serial: serial + 1, settings, nowMs: Date.now() })
      return root.rootCert
    }),
  )
  return roots
}

export async function simulate(options: SimulationOptions): Promise<Outcome> {
  return new Simulation(options, await rootPems()).run()
}

class Simulation {
  readonly #seed: number
  readonly #dice: Dice
  readonly #timeline = new Timeline()
  readonly #violations: string[] = []
  readonly #monitor: WireMonitor
  readonly #network: Network
  readonly #invariants: Invariants
  readonly #world: World
  readonly #trace: (line: string) => void
  readonly #violate: (what: string) => void
  readonly #scenario: (world: World) => Promise<void>
  #over = false

  constructor({ seed, servers = 1, trace, tamper, scenario = anything }: SimulationOptions, pems: string[]) {
    this.#scenario = scenario
    this.#seed = seed
    this.#dice = new Dice(seed)
    const [timeline, dice] = [this.#timeline, this.#dice]
    this.#trace = line => trace?.(`${(timeline.monotonicMs() / 1000).toFixed(3)} ${line.replace(uuid, '<id>')}`)
    const violate = (what: string): void => {
      this.#trace(`VIOLATION ${what}`)
      if (this.#violations.length < maxViolations) this.#violations.push(`${(timeline.monotonicMs() / 1000).toFixed(3)} s: ${what}`)
    }
    this.#violate = violate
    this.#monitor = new WireMonitor(violate)
    const say = (verb: string, { stream, from, message }: Passing): void => {
      const { dialer, acceptor } = stream.hosts
      if (trace)
        this.#trace(`${stream.hosts[from].cluster} ${verb} ${from === 'dialer' ? acceptor.cluster : dialer.cluster} ${describe(message)}`)
    }
    this.#network = new Network({
      timeline,
      dice,
      onSend: (passing, bytes, waiting) => {
        say('->', passing)
        this.#monitor.sent(passing, bytes, waiting)
        this.#invariants.sent(this.#world.clusters, passing)
      },
      onDeliver: passing => {
        say('=>', passing)
        this.#monitor.delivered(passing)
      },
      onEnd: ({ hosts }, side, { code, message }) => {
        this.#trace(`${hosts[side].cluster} -- ${hosts[side === 'dialer' ? 'acceptor' : 'dialer'].cluster} ends: ${code} ${message}`)
      },
      ...(tamper && { tamper }),
    })
    this.#network.withoutKeepalive = dice.chance(0.3)
    const clusters = namesOf(dice).map((name, i) => {
      const peers = new Set(allNames.filter(other => other !== name).map(other => nameFor(name, other)))
      return new Cluster({
        name,
        timeline,
        dice,
        network: this.#network,
        peers,
        roots: pems.slice(3 * i, 3 * i + 3),
        servers,
        violate,
        trace: this.#trace,
        onOpen: cluster => {
          this.#trace(`${name} starts`)
          this.#invariants.started(cluster)
        },
        onChange: (cluster, batch) => this.#invariants.changed(cluster, batch),
        onBatch: (cluster, process, batch) => this.#invariants.applied(cluster, process, batch),
      })
    })
    const pairs = pairsOf(clusters)
    this.#invariants = new Invariants({ ways: pairs.flatMap(waysOf), timeline, network: this.#network, violate })
    const operators = new Operators({ timeline, dice, trace: this.#trace })
    this.#world = {
      timeline,
      dice,
      network: this.#network,
      clusters,
      pairs,
      operators,
      servers,
      bulkBytes: bulkBytesOf(seed),
      crowd: crowdOf(seed),
      trace: this.#trace,
    }
  }

  async run(): Promise<Outcome> {
    void this.#play().then(() => this.#comeToRest())
    void this.#watch()
    const stopped = await this.#timeline.run(() => this.#violations.length > 0 || this.#over)
    if (stopped !== undefined) this.#violate(stopped)
    for (const { processes } of this.#world.clusters) for (const each of processes) each.die(0)
    return {
      seed: this.#seed,
      violations: this.#violations,
      simulatedMs: this.#timeline.monotonicMs(),
      events: this.#timeline.events,
      messages: this.#monitor.messages,
      largestBytes: this.#monitor.largestBytes,
    }
  }

  async #play(): Promise<void> {
    const { clusters, pairs, operators, dice, timeline } = this.#world
    await Promise.all(clusters.map(each => each.start().then(() => furnish(this.#world, each))))
    for (const pair of pairs) operators.join(pair)
    await timeline.wait(dice.pick([0, 1000, 5000]))
    await this.#scenario(this.#world)
  }

  /** Periodically checks rules that no single message or write can show. */
  async #watch(): Promise<void> {
    for (;;) {
      await this.#timeline.wait(checkEveryMs)
      this.#invariants.check()
    }
  }

  /** Without faults and changes, everything must converge and stay so. */
  async #comeToRest(): Promise<void> {
    const { clusters, pairs, operators, network, timeline } = this.#world
    for (const { acceptor, dialer } of pairs) network.heal(acceptor.name, dialer.name)
    await Promise.all(clusters.map(each => each.start()))
    while (clusters.some(each => each.cuts > 0)) await timeline.wait(1000)
    this.#trace('everything is whole')
    const endMs = timeline.monotonicMs() + restMs
    let rightSinceMs: number | undefined
    for (;;) {
      const nowMs = timeline.monotonicMs()
      const unfinished = operators.busy.size > 0 ? ['an operator is busy'] : this.#invariants.unfinished()
      if (unfinished.length === 0) rightSinceMs ??= nowMs
      else if (rightSinceMs !== undefined || nowMs > endMs) unfinished.forEach(each => this.#violate(`at rest, ${each}`))
      if (rightSinceMs !== undefined && nowMs - rightSinceMs > calmMs) break
      await timeline.wait(restCheckMs)
    }
    this.#over = true
  }
}

/** Large data is slow to simulate, so few seeds have it. */
function bulkBytesOf(seed: number): number {
  if (seed % 250 === 100) return 700_000
  return seed % 25 === 10 ? 90_000 : 0
}

/** Many services are slow to simulate, too. */
function crowdOf(seed: number): number {
  return seed % 100 === 30 ? 700 : 0
}

const allNames = ['east', 'west', 'north']

function namesOf(dice: Dice): string[] {
  return allNames.slice(0, dice.chance(0.1) ? 3 : 2)
}

/** Local names differ from the other cluster's name and datacenter. */
function nameFor(owner: string, other: string): string {
  return `${other}-of-${owner}`
}

/** The first cluster accepts and the second dials; of three, each dials the one before it. */
function pairsOf(clusters: Cluster[]): Pair[] {
  return clusters.slice(1).map((dialer, i) => {
    const acceptor = clusters[i]!
    return { acceptor, dialer, dialerName: nameFor(acceptor.name, dialer.name), acceptorName: nameFor(dialer.name, acceptor.name) }
  })
}

function waysOf({ acceptor, dialer, dialerName, acceptorName }: Pair): Way[] {
  return [
    { exporter: acceptor, importer: dialer, peer: dialerName, source: acceptorName },
    { exporter: dialer, importer: acceptor, peer: acceptorName, source: dialerName },
  ]
}
