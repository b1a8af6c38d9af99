/**
 * In-memory indexes over the store, fed only by its watch. Reads are synchronous and never touch the disk. Every read returns its topics
 * and the last revision that touched them, so that a blocking query wakes only for relevant changes.
 */
import type { ConfigEntry, ConfigEntryKind, EntryOf } from '../../mesh/config/config-entry.ts'
import { protocolOf } from '../../mesh/protocol.ts'
import type { HealthCheck } from '../../mesh/check.ts'
import type { Node } from '../../mesh/node.ts'
import type { StoredPeering, TrustBundle } from '../../mesh/peering.ts'
import type { PreparedQuery } from '../../mesh/prepared-query.ts'
import type { CheckServiceNode, NodeService } from '../../mesh/service.ts'
import type { Session } from '../../mesh/session.ts'
import { floorPrefix, type Compare, type Op, type Store, type Watch, type WatchBatch, type WatchEvent } from '../store/store.ts'
import { ImportedTable } from './imported-table.ts'
import { InstancesTable } from './instances-table.ts'
import { keys } from './keys.ts'
import { KvTable } from './kv-table.ts'
import { ingressInstances } from './ingress-gateways.ts'
import { withGateways } from './linked-services.ts'
import { lockDelays } from './lock-delays.ts'
import { RecordTable } from './record-table.ts'
import type { CaRoot, Change, ImportedService, KvRecord } from './records.ts'
import { SessionTable } from './session-table.ts'
import { Topics, type Changed, type Reading, type Subscription } from './topics.ts'

export type { CaRoot, ImportedService, KvRecord } from './records.ts'
export type { Changed, Reading } from './topics.ts'

const reloadDelayMs = 500
const decoder = new TextDecoder()

/** The part of the store that the tables need. An archive has nothing to catch up with. */
type Source = Pick<Store, 'revision' | 'list' | 'watch'> & Partial<Pick<Store, 'catchUp' | 'lagMs'>>

interface Subject {
  prefix: string
  apply: (change: Change, key: string) => void
  /** The key after the prefix is one text, not parts of a path. */
  isWhole?: boolean
}

/** A table that not every reader may see. It is passed to the tables when they are opened, and shares their topics. */
export interface PrivateTable {
  readonly prefix: string
  apply(change: Change): void
  clear(): void
}

export class Tables {
  readonly #store: Source
  readonly #topics = new Topics()
  readonly #catalog = new InstancesTable(this.#topics)
  readonly #imported = new ImportedTable(this.#topics)
  readonly #kv = new KvTable(this.#topics)
  readonly #config = new RecordTable<ConfigEntry>(this.#topics, 'config', { grouped: true })
  readonly #sessions = new SessionTable(this.#topics)
  readonly #queries = new RecordTable<PreparedQuery>(this.#topics, 'query')
  readonly #peerings = new RecordTable<StoredPeering>(this.#topics, 'peering')
  readonly #trustBundles = new RecordTable<TrustBundle>(this.#topics, 'trust-bundle')
  readonly #virtualIps = new RecordTable<{ address: string }>(this.#topics, 'virtual-ip')
  /** The holder of each virtual address. */
  readonly #addresses = new Map<string, { peer: string; service: string; address: string }>()
  readonly #caRoots = new RecordTable<CaRoot>(this.#topics, 'ca-roots')
  readonly #lockDelays = new Set<string>()
  /** In the order in which the changes of one revision are applied. Keys with other prefixes are ignored. */
  readonly #subjects: Subject[] = [
    { prefix: 'node/', apply: change => this.#catalog.applyNode(change) },
    { prefix: 'service/', apply: change => this.#catalog.applyService(change) },
    { prefix: 'check/', apply: change => this.#catalog.applyCheck(change) },
    { prefix: 'imported-data/', apply: change => this.#imported.applyChunk(change) },
    { prefix: 'imported/', apply: change => this.#imported.applyRecord(change) },
    { prefix: 'config/', apply: change => this.#config.apply(change) },
    { prefix: 'peering/', apply: change => this.#peerings.apply(change) },
    { prefix: 'trust-bundle/', apply: change => this.#trustBundles.apply(change) },
    { prefix: 'virtual-ip/', apply: change => this.#applyVirtualIp(change) },
    { prefix: 'ca/root/', apply: change => this.#caRoots.apply(change) },
    { prefix: 'session/', apply: change => this.#sessions.apply(change) },
    { prefix: 'query/', apply: change => this.#queries.apply(change) },
    { prefix: 'kv/', apply: (change, key) => this.#kv.apply(key, change), isWhole: true },
    {
      prefix: lockDelays,
      apply: ({ value }, name) => void (value ? this.#lockDelays.add(name) : this.#lockDelays.delete(name)),
      isWhole: true,
    },
    { prefix: floorPrefix, apply: (change, name) => this.#applyFloor(name, change), isWhole: true },
  ]
  readonly #private: readonly PrivateTable[]
  #watch: Watch | undefined
  #revision = 0
  #closed = false
  #awaited: { revision: number; resolve: () => void }[] = []

  private constructor(store: Source, ownTables: (topics: Topics) => readonly PrivateTable[]) {
    this.#store = store
    this.#private = ownTables(this.#topics)
    for (const table of this.#private) this.#subjects.push({ prefix: table.prefix, apply: change => table.apply(change) })
  }

  static async open(store: Source, ownTables: (topics: Topics) => readonly PrivateTable[] = () => []): Promise<Tables> {
    const tables = new Tables(store, ownTables)
    await tables.#load()
    return tables
  }

  /** The last revision that was applied. */
  get revision(): number {
    return this.#revision
  }

  /** Resolves when the tables have applied this revision. */
  reached(revision: number): Promise<void> {
    if (revision <= this.#revision || this.#closed) return Promise.resolve()
    return new Promise(resolve => this.#awaited.push({ revision, resolve }))
  }

  /** Resolves when the tables have caught up with the store. */
  current(): Promise<void> {
    return this.reached(this.#store.revision)
  }

  /**
   * Several servers may share the store. Resolves once the tables have every write that any of them acknowledged before the call, and fails with `unavailable`
   * while the store does not answer. Undefined if there is nothing to wait for.
   */
  catchUp(): Promise<void> | undefined {
    return this.#store.catchUp?.()?.then(() => this.current())
  }

  /** Milliseconds since it was last certain that the tables have every write. */
  get lagMs(): number {
    return this.#store.lagMs ?? 0
  }

  /** Resolves true when a topic changed after `index`, false on timeout or abort. */
  waitFor(topics: readonly string[], index: number, timeoutMs: number, signal?: AbortSignal): Promise<boolean> {
    return this.#topics.waitFor(topics, index, timeoutMs, signal)
  }

  /** The last revision that touched one of the topics. Tells whether an earlier reading is still current. */
  indexOf(topics: readonly string[]): number {
    return this.#topics.read(undefined, ...topics).index
  }

  /** The last revision that touched any record of a kind. */
  latest(kind: 'kv' | 'config'): number {
    return this.#topics.latest(kind)
  }

  /** Floors that can be merged, in parts of one transaction each. */
  surplusFloors(): { ops: Op[]; compare: Compare[] }[] {
    return [...this.#kv.surplusFloors(), ...this.#topics.surplusFloors()]
  }

  /** Calls back with the changed topics, in a later macrotask and for several changes at once. `topics` is read again after each call. */
  subscribe(topics: () => readonly string[], onChange: (changed: Changed) => void): Subscription {
    return this.#topics.subscribe(topics, onChange)
  }

  nodes(): Reading<Node[]> {
    return this.#catalog.nodes()
  }

  node(name: string): Reading<Node | undefined> {
    return this.#catalog.node(name)
  }

  /** Local service names with their sorted unique tags. */
  services(): Reading<Map<string, string[]>> {
    return this.#catalog.services()
  }

  /** Instances with their checks and those of their nodes, by node name, then service id. An empty `peer` means the local cluster. */
  instances(service: string, peer = ''): Reading<CheckServiceNode[]> {
    return peer === '' ? this.#catalog.instances(service) : this.#imported.instances(service, peer)
  }

  /** Mesh endpoints of a service: sidecars, native instances and terminating gateways that link it; for a peer, its virtual proxies. */
  connectInstances(service: string, peer = ''): Reading<CheckServiceNode[]> {
    return peer === ''
      ? withGateways(this.#catalog.connectInstances(service), service, this)
      : this.#imported.connectInstances(service, peer)
  }

  /** Instances of the ingress gateways that expose a service. */
  ingressInstances(service: string): Reading<CheckServiceNode[]> {
    return ingressInstances(this, service)
  }

  gateways(): Reading<CheckServiceNode[]> {
    return this.#catalog.gateways()
  }

  nodeServices(node: string): Reading<{ node: Node; services: NodeService[] } | undefined> {
    return this.#catalog.nodeServices(node)
  }

  checksOfNode(node: string): Reading<HealthCheck[]> {
    return this.#catalog.checksOfNode(node)
  }

  checksOfService(service: string): Reading<HealthCheck[]> {
    return this.#catalog.checksOfService(service)
  }

  /** `any` returns every state. */
  checksInState(state: string): Reading<HealthCheck[]> {
    return this.#catalog.checksInState(state)
  }

  /** One record of the local catalog, for writers. */
  serviceOf(node: string, id: string): NodeService | undefined {
    return this.#catalog.serviceOf(node, id)
  }

  checkOf(node: string, id: string): HealthCheck | undefined {
    return this.#catalog.checkOf(node, id)
  }

  /** The checks of one instance only; with an empty id, those of the node. */
  checksOfInstance(node: string, serviceId: string): HealthCheck[] {
    return this.#catalog.checksOfInstance(node, serviceId)
  }

  configEntry<K extends ConfigEntryKind>(kind: K, name: string): Reading<EntryOf<K> | undefined> {
    return this.#config.get(kind, name) as Reading<EntryOf<K> | undefined>
  }

  configEntries<K extends ConfigEntryKind>(kind: K): Reading<EntryOf<K>[]>
  configEntries(kind?: ConfigEntryKind): Reading<ConfigEntry[]>
  configEntries(kind?: ConfigEntryKind): Reading<ConfigEntry[]> {
    return this.#config.list(kind)
  }

  protocol(service: string): Reading<string> {
    const own = this.configEntry('service-defaults', service)
    const global = this.configEntry('proxy-defaults', 'global')
    return this.#topics.read(protocolOf(own.value, global.value), ...own.topics, ...global.topics)
  }

  peerings(): Reading<StoredPeering[]> {
    return this.#peerings.list()
  }

  peering(name: string): Reading<StoredPeering | undefined> {
    return this.#peerings.get(name)
  }

  peeringById(id: string): StoredPeering | undefined {
    return this.#peerings.find(peering => peering.id === id)
  }

  trustBundles(): Reading<TrustBundle[]> {
    return this.#trustBundles.list()
  }

  trustBundle(peer: string): Reading<TrustBundle | undefined> {
    return this.#trustBundles.get(peer)
  }

  importedServices(peer: string): Reading<ImportedService[]> {
    return this.#imported.services(peer)
  }

  /** The record of an imported set, for its writer. */
  importedService(peer: string, service: string): ImportedService | undefined {
    return this.#imported.record(peer, service)
  }

  /** False if chunks of an imported set are missing or were changed after it was written. */
  isWhole(peer: string, service: string): boolean {
    return this.#imported.isWhole(peer, service)
  }

  /** Every imported set of a peer, unsorted, for audits. */
  importedSets(peer: string): Iterable<{ record: ImportedService; whole: boolean }> {
    return this.#imported.sets(peer)
  }

  /** Peers with any imported data, including outdated generations. */
  importedPeers(): Iterable<string> {
    return this.#imported.peers()
  }

  /** Outdated generations of imported sets, to be deleted. */
  staleGenerations(peer: string, service?: string): { service: string; generation: string }[] {
    return this.#imported.staleGenerations(peer, service)
  }

  virtualIp(service: string, peer = ''): Reading<string | undefined> {
    const reading = this.#virtualIps.get(peer, service)
    return { ...reading, value: reading.value?.address }
  }

  /** The service that holds a virtual address. */
  virtualIpHolder(address: string): { peer: string; service: string } | undefined {
    return this.#addresses.get(address)
  }

  /** All virtual addresses in use, or those of one peer. */
  virtualIps(peer?: string): { peer: string; service: string; address: string }[] {
    const all = [...this.#addresses.values()]
    return peer === undefined ? all : all.filter(each => each.peer === peer)
  }

  kv(key: string): Reading<KvRecord | undefined> {
    return this.#kv.get(key)
  }

  kvList(prefix: string): Reading<KvRecord[]> {
    return this.#kv.list(prefix)
  }

  /** True for a key that cannot be locked yet. */
  isLockDelayed(key: string): boolean {
    return this.#lockDelays.size > 0 && this.#lockDelays.has(keys.lockDelay(key).slice(lockDelays.length))
  }

  /** The keys that a session holds. */
  keysHeldBy(session: string): KvRecord[] {
    return this.#kv.heldBy(session)
  }

  /** Sessions that hold a key. */
  lockHolders(): string[] {
    return this.#kv.holders()
  }

  /** Sorted by id. */
  sessions(): Reading<Session[]> {
    return this.#sessions.list()
  }

  /** Unsorted. */
  sessionsOfNode(node: string): Session[] {
    return this.#sessions.ofNode(node)
  }

  session(id: string): Reading<Session | undefined> {
    return this.#sessions.get(id)
  }

  preparedQueries(): Reading<PreparedQuery[]> {
    return this.#queries.list()
  }

  preparedQuery(id: string): Reading<PreparedQuery | undefined> {
    return this.#queries.get(id)
  }

  caRoots(): Reading<{ roots: CaRoot[] }> {
    const { value, index, topics } = this.#caRoots.list()
    return { value: { roots: value.sort((a, b) => a.createIndex - b.createIndex) }, index, topics }
  }

  close(): void {
    this.#closed = true
    this.#watch?.close()
    this.#topics.close()
    for (const { resolve } of this.#awaited) resolve()
    this.#awaited = []
  }

  /** Reads everything and watches from there. Called again when the store has dropped the history that the watch needed. */
  async #load(): Promise<void> {
    this.#watch?.close()
    const { entries, revision } = await this.#store.list('')
    if (this.#closed) return
    for (const table of [
      this.#catalog,
      this.#imported,
      this.#config,
      this.#sessions,
      this.#queries,
      this.#peerings,
      this.#trustBundles,
      this.#virtualIps,
      this.#caRoots,
      ...this.#private,
    ]) {
      table.clear()
    }
    this.#addresses.clear()
    this.#lockDelays.clear()
    this.#kv.clear()
    this.#topics.clear()
    this.#apply(entries)
    this.#topics.restart(revision)
    this.#advance(revision)
    this.#watch = this.#store.watch('', revision, {
      onBatch: batch => this.#onBatch(batch),
      onCompacted: () => this.#reload(),
    })
  }

  #reload(): void {
    this.#load().catch(() => {
      // Keep the tables and retry. If the store has failed permanently, its writers end the process.
      if (!this.#closed) setTimeout(() => this.#reload(), reloadDelayMs).unref()
    })
  }

  #onBatch(batch: WatchBatch): void {
    this.#apply(batch.events)
    this.#topics.commit(batch.revision)
    this.#advance(batch.revision)
  }

  #apply(events: readonly (WatchEvent | { key: string; value: Uint8Array; createRevision: number; modRevision: number })[]): void {
    const bySubject = new Map<Subject, (typeof events)[number][]>()
    for (const event of events) {
      const subject = this.#subjects.find(each => event.key.startsWith(each.prefix))
      if (!subject) continue
      const known = bySubject.get(subject)
      if (known) known.push(event)
      else bySubject.set(subject, [event])
    }
    for (const subject of this.#subjects) {
      for (const event of bySubject.get(subject) ?? []) {
        const rest = event.key.slice(subject.prefix.length)
        const path = subject.isWhole ? [] : rest.split('/').map(decodeURIComponent)
        const value: unknown = event.value === null ? undefined : JSON.parse(decoder.decode(event.value))
        this.#topics.at(event.modRevision)
        subject.apply({ path, value, createIndex: event.createRevision, modifyIndex: event.modRevision }, rest)
      }
    }
    this.#catalog.seal()
  }

  #applyFloor(name: string, { value, modifyIndex }: Change): void {
    const revision = value === undefined ? undefined : modifyIndex
    if (this.#kv.applyFloor(name, revision)) return
    if (revision !== undefined) this.#catalog.applyFloor(name, revision)
    this.#topics.setFloor(name, revision)
  }

  #applyVirtualIp(change: Change): void {
    const [peer, service] = change.path as [string, string]
    const before = this.#virtualIps.get(peer, service).value
    // A restore may give the address to another service before it takes it from this one.
    const holder = before && this.#addresses.get(before.address)
    if (holder?.peer === peer && holder.service === service) this.#addresses.delete(holder.address)
    this.#virtualIps.apply(change)
    const after = this.#virtualIps.get(peer, service).value
    if (after) this.#addresses.set(after.address, { peer, service, address: after.address })
  }

  #advance(revision: number): void {
    this.#revision = Math.max(this.#revision, revision)
    const due = this.#awaited.filter(each => each.revision <= this.#revision)
    if (due.length === 0) return
    this.#awaited = this.#awaited.filter(each => each.revision > this.#revision)
    for (const { resolve } of due) resolve()
  }
}
