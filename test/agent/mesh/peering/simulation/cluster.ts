/**
 * One simulated cluster: the tables, catalog and peerings of an agent as in production, over a store in memory, a simulated clock and a
 * simulated network. A crash keeps what was written and loses everything else. It has one server, or several that share a store.
 */
import type { Peering } from '../../../../../src/mesh/peering/peering.ts'
import { peeringServerName } from '../../../../../src/mesh/names/sni.ts'
import type { CertificateAuthority } from '../../../../../src/agent/identity/ca/authority.ts'
import { Catalog } from '../../../../../src/agent/state/catalog/catalog.ts'
import { putRecord } from '../../../../../src/agent/state/catalog/commit.ts'
import { ConfigEntries } from '../../../../../src/agent/state/catalog/entries/config-entries.ts'
import { catalogFloors } from '../../../../../src/agent/state/catalog/floors.ts'
import { keys } from '../../../../../src/agent/state/catalog/keys.ts'
import { Tables } from '../../../../../src/agent/state/catalog/tables/tables.ts'
import { Peerings } from '../../../../../src/agent/mesh/peering/peerings.ts'
import type { PeerStreamHandlers } from '../../../../../src/agent/mesh/peering/acceptor.ts'
import { ElectionTable } from '../../../../../src/agent/nodes/servers/server-table.ts'
import type { Store, WatchBatch } from '../../../../../src/agent/state/store/store.ts'
import type { Term } from '../../../../../src/agent/state/store/leader-election.ts'
import { silentLogger } from '../../../../../src/lib/log.ts'
import { Registry } from '../../../../../src/lib/metrics.ts'
import { MemoryDisk, MemoryStore } from '../../../state/store/memory-store.ts'
import type { Dice } from './dice.ts'
import { guardedStore } from './guarded-store.ts'
import { openMember, type Member } from './member.ts'
import type { Host, Network } from './network.ts'
import { ServerStore } from './server-store.ts'
import { ProcessClock, type Timeline } from './timeline.ts'

export interface ClusterOptions {
  name: string
  timeline: Timeline
  dice: Dice
  network: Network
  /** Several share a store, and one of them leads. */
  servers: number
  /** PEMs of the roots that it may use, in order. */
  roots: readonly string[]
  /** Local names of its future peers. */
  peers: ReadonlySet<string>
  violate: (what: string) => void
  trace: (line: string) => void
  /** The store has what it had before, and nothing changes yet. */
  onOpen: (cluster: Cluster) => void
  /** Called when the store has changed. */
  onChange: (cluster: Cluster, batch: WatchBatch) => void
  /** Called after the tables of a process have applied a revision. */
  onBatch: (cluster: Cluster, process: Process, batch: WatchBatch) => void
}

/** Usually short, sometimes long like a busy disk. */
const writeMs = (dice: Dice, slow: boolean) => (slow || dice.chance(0.05) ? dice.between(50, 500) : dice.between(0.2, 3))
const logger = silentLogger()
const history = { maxRevisions: 64, maxBytes: 1024 * 1024 }

/** Everything that lives as long as one process. */
export class Process implements Host {
  readonly cluster: string
  readonly address: string
  readonly serverName: string
  readonly clock: ProcessClock
  readonly store: Store
  readonly tables: Tables
  readonly catalog: Catalog
  readonly configEntries: ConfigEntries
  readonly peerings: Peerings
  /** Undefined for the only server of a cluster. */
  readonly member: Member | undefined
  #alive = true
  #tellDeath: () => void = () => undefined
  readonly #died = new Promise<void>(resolve => (this.#tellDeath = resolve))

  private constructor(options: ClusterOptions, address: string, clock: ProcessClock, store: Store, tables: Tables, member?: Member) {
    const { name: datacenter, dice, network, peers, violate } = options
    const trustDomain = trustDomainFor(datacenter)
    this.cluster = datacenter
    this.address = address
    this.serverName = peeringServerName(datacenter, trustDomain)
    this.clock = clock
    this.store = store
    this.tables = tables
    this.member = member
    this.catalog = new Catalog({ store, tables, datacenter })
    this.configEntries = new ConfigEntries({ store, tables, datacenter })
    this.peerings = new Peerings({
      store: guardedStore(store, peers, what => violate(`${datacenter}: ${what}`)),
      tables,
      ca: { trustDomain, roots: () => rootsOf(tables, trustDomain) },
      datacenter,
      clock,
      logger,
      metrics: new Registry(),
      addresses: () => [address],
      servers: member?.servers,
      enabled: { peering: true, connect: true, grpcTls: true },
      allowPlaintext: false,
      transport: network.transportOf(this),
      random: () => dice.next(),
    })
  }

  /** Loads the stored data. */
  static async open(options: ClusterOptions, disk: MemoryDisk, delayMs: () => number): Promise<Process> {
    const clock = new ProcessClock(options.timeline)
    const store = new MemoryStore({ disk, clock, logger, delayMs, history, floors: catalogFloors })
    return new Process(options, addressOf(options.name), clock, store, await Tables.open(store))
  }

  /** One of several servers on a store that they share. */
  static async openMember(options: ClusterOptions, address: string, shared: Store): Promise<Process> {
    const { timeline, dice, name, peers, violate } = options
    const clock = new ProcessClock(timeline)
    const store = new ServerStore(shared, clock, dice)
    const guarded = guardedStore(store, peers, what => violate(`${name}: ${what}`))
    const { tables, member } = await openMember({ store, guarded, address, clock, logger })
    return new Process(options, address, clock, store, tables, member)
  }

  /** Serves and dials. Resolves when it does, or when the process has died. */
  async begin(network: Network): Promise<void> {
    network.listen(this.address, this)
    const duty = {
      start: (term?: Term) => this.catalog.collectImported().then(() => this.peerings.start(term)),
      stop: () => this.peerings.halt(),
    }
    await Promise.race([this.member ? this.member.begin(duty, this.catalog) : duty.start(), this.#died])
  }

  /** As at a regular end of the process. */
  async close(): Promise<void> {
    await this.member?.resign()
    this.peerings.release()
    await this.peerings.close()
    await this.member?.close()
  }

  get handlers(): PeerStreamHandlers {
    return this.peerings.handlers
  }

  roots(): string[] {
    return this.tables.caRoots().value.roots.map(root => root.rootCert)
  }

  isAlive(): boolean {
    return this.#alive
  }

  get isPaused(): boolean {
    return this.clock.isPaused
  }

  run(run: () => void): void {
    this.clock.run(run)
  }

  /** Stops all activity at once. Only the first `writesMade` of the running writes were made. */
  die(writesMade: number): void {
    this.#alive = false
    this.#tellDeath()
    this.clock.die()
    if (this.store instanceof MemoryStore) this.store.die(writesMade)
    this.tables.close()
  }
}

export class Cluster {
  readonly name: string
  readonly #options: ClusterOptions
  readonly #disk = new MemoryDisk()
  /** What several servers share, and its content without delay. */
  #shared: { store: Store; tables: Tables; election: ElectionTable } | undefined
  /** By address: those that run, and undefined for those that do not. */
  readonly #servers = new Map<string, Process | undefined>()
  /** A server is not started twice: a real one refuses to run beside its namesake. */
  readonly #opening = new Set<string>()
  /** Servers that are cut off from the store. */
  cuts = 0
  diskIsSlow = false
  #roots = 0
  #replaced = false

  constructor(options: ClusterOptions) {
    this.name = options.name
    this.#options = options
    const { servers, name } = options
    for (let i = 1; i <= servers; i += 1) this.#servers.set(servers === 1 ? addressOf(name) : addressOf(`${name}-${i}`), undefined)
  }

  /** Those that run. */
  get processes(): Process[] {
    return [...this.#servers.values()].filter(each => each !== undefined)
  }

  /** The one that leads, or another one; undefined while all are down. */
  get process(): Process | undefined {
    const awake = this.processes.filter(each => !each.isPaused)
    return awake.find(each => each.member?.servers.isLeading) ?? awake[0]
  }

  /** What is stored now; undefined while the only server is down. */
  get stored(): Tables | undefined {
    return this.#shared?.tables ?? this.process?.tables
  }

  /** The name of the server that leads by the shared store; undefined for a cluster with one server. */
  get elected(): string | undefined {
    return this.#shared?.election.leader
  }

  async start(): Promise<void> {
    if (this.#options.servers > 1 && !this.#shared) await this.#openShared()
    const ended = [...this.#servers].filter(([address, process]) => !process && !this.#opening.has(address))
    await Promise.all(ended.map(([address]) => this.#start(address)))
  }

  async #start(address: string): Promise<void> {
    const { dice, network, onOpen, onChange, onBatch } = this.#options
    const shared = this.#shared
    if (shared) this.#opening.add(address)
    const process = shared
      ? await Process.openMember(this.#options, address, shared.store)
      : await Process.open(this.#options, this.#disk, () => writeMs(dice, this.diskIsSlow))
    const heard = (batch: WatchBatch) => {
      if (!shared) onChange(this, batch)
      onBatch(this, process, batch)
    }
    // Registered after the watch of the tables, which are therefore up to date when it runs.
    process.store.watch('', process.tables.revision, { onBatch: heard, onCompacted: () => undefined })
    this.#servers.set(address, process)
    this.#opening.delete(address)
    if (!shared) onOpen(this)
    if (this.#roots === 0) await this.addRoot()
    await process.begin(network)
  }

  async #openShared(): Promise<void> {
    const { timeline: clock, dice, onOpen, onChange } = this.#options
    const delayMs = () => writeMs(dice, this.diskIsSlow)
    const store = new MemoryStore({ disk: this.#disk, clock, logger, delayMs, floors: catalogFloors })
    let election!: ElectionTable
    const tables = await Tables.open(store, topics => [(election = new ElectionTable(topics))])
    store.watch('', tables.revision, { onBatch: batch => onChange(this, batch), onCompacted: () => undefined })
    this.#shared = { store, tables, election }
    onOpen(this)
  }

  /** One process ends like a killed one or with its host. */
  crash(silently: boolean): void {
    const process = this.#any()
    if (process) this.#end(process, silently)
  }

  /** One process ends like one that an operator stops. */
  async stop(): Promise<void> {
    const process = this.#any()
    if (!process) return
    await Promise.race([process.close(), this.#options.timeline.wait(5000)])
    if (process.isAlive()) this.#end(process, false)
  }

  /** One of several servers stands still for a time. */
  async pause(ms: number): Promise<void> {
    const { network, timeline, trace } = this.#options
    const process = this.#any()
    if (!process || process.isPaused) return
    trace(`${process.address} stands still`)
    process.clock.pause()
    network.paused(process)
    await timeline.wait(ms)
    trace(`${process.address} goes on`)
    process.clock.resume()
    network.resumed(process)
  }

  /** One of several servers does not reach the store for a time. */
  async cutOff(ms: number): Promise<void> {
    const store = this.#any()?.store
    if (!(store instanceof ServerStore)) return
    store.cut(true)
    this.cuts += 1
    await this.#options.timeline.wait(ms)
    store.cut(false)
    // A write that was held back may still arrive.
    void this.#options.timeline.wait(1000).then(() => (this.cuts -= 1))
  }

  /** Often the one that leads. */
  #any(): Process | undefined {
    const { dice } = this.#options
    const { processes } = this
    return dice.chance(0.5) ? this.process : processes.length > 0 ? dice.pick(processes) : undefined
  }

  #end(process: Process, silently: boolean): void {
    const { dice, network, trace } = this.#options
    const { address } = process
    trace(`${address} ends`)
    this.#servers.set(address, undefined)
    // Another server takes the place of one of them, at an address of its own.
    if (this.#options.servers > 1 && !this.#replaced && dice.chance(0.3)) {
      this.#replaced = true
      this.#servers.delete(address)
      this.#servers.set(addressOf(`${this.name}-new`), undefined)
    }
    process.die(dice.whole(0, 3))
    network.lose(process, silently)
  }

  /** Adds a root to the certificate authority, if any is left. */
  async addRoot(): Promise<void> {
    const { roots, name } = this.#options
    const rootCert = roots[this.#roots]
    if (rootCert === undefined || !this.process) return
    const id = `${name}-${this.#roots}`
    this.#roots += 1
    const { store, tables } = this.process
    const { revision } = await store.txn({ ops: [putRecord(keys.caRoot(id), { id, rootCert })] })
    await tables.reached(revision)
  }

  peering(name: string): Peering | undefined {
    return this.process?.peerings.read(name).value
  }
}

export function addressOf(cluster: string): string {
  return `${cluster}.test:8503`
}

export function trustDomainFor(cluster: string): string {
  return `${cluster}-id.consul`
}

function rootsOf(tables: Tables, trustDomain: string): ReturnType<CertificateAuthority['roots']> {
  const reading = tables.caRoots()
  return { ...reading, value: { ...reading.value, activeRootId: '', trustDomain } }
}
