/**
 * In-memory indexes over the records of one admin partition, fed only by the store's watch. Reads are synchronous and never touch the disk.
 * Every read returns its topics (names of the data that it depends on) and the last revision that changed them, so that a blocking query
 * wakes only for relevant changes.
 */
import { nextVersion } from '../../../../lib/collections/json-versions.ts'
import type { PendingChange } from '../../../../mesh/catalog/managed-service.ts'
import { listsPeers } from '../../../../mesh/config/changed-peers.ts'
import type { ConfigEntry, ConfigEntryKind, EntryOf } from '../../../../mesh/config/config-entry.ts'
import { protocolOf } from '../../../../mesh/config/protocol.ts'
import type { HealthCheck } from '../../../../mesh/catalog/check.ts'
import type { History } from '../../../../mesh/apply/history.ts'
import type { Drain } from '../../../../mesh/routing/drain.ts'
import type { Suspension } from '../../../../mesh/sharing/suspension.ts'
import type { ClusterIp, ExternalName, PodRanges, PodRecord, ServiceRoute, SharePeriod } from '../../../../mesh/catalog/kubernetes.ts'
import { restartsOf } from '../../../../mesh/catalog/gateway-restarts.ts'
import type { Node } from '../../../../mesh/catalog/node.ts'
import { defaultPartition } from '../../../../mesh/names/partition-name.ts'
import type { Partition } from '../../../../mesh/names/partition.ts'
import type { StoredPeering, TrustBundle } from '../../../../mesh/peering/peering.ts'
import type { PreparedQuery } from '../../../../mesh/catalog/prepared-query.ts'
import type { CheckServiceNode, NodeService } from '../../../../mesh/catalog/service.ts'
import type { Session } from '../../../../mesh/catalog/session.ts'
import { existenceKey } from '../../store/partition-store.ts'
import { floorPrefix, type Compare, type Op, type WatchEvent } from '../../store/store.ts'
import { ForeignTables } from './foreign-tables.ts'
import { ImportedTable } from './imported-table.ts'
import { InstancesTable } from './instances-table.ts'
import { nameKey } from '../../../../mesh/names/service-name.ts'
import { keys, thisCluster } from '../keys.ts'
import { KvTable } from './kv-table.ts'
import { ingressInstances } from '../entries/ingress-gateways.ts'
import { withGateways } from '../entries/linked-services.ts'
import { lockDelays } from '../lock-delays.ts'
import { parseRecord, wasRemembered } from '../../store/large-records.ts'
import type { SamenessGroup } from '../../../../mesh/config/sameness-group.ts'
import { ExpandedEntries } from './expanded-entries.ts'
import { defaultGroupTopic, delegatePeerTopics, peerTopic, revocationTopic, touchGroupTopics, touchPeerTopics } from './peer-topics.ts'
import { delegateRoutingDefaults, routingDefaults, touchRoutingDefaults } from './routing-defaults.ts'
import { RevocationTable } from './revocation-table.ts'
import type { Revocations } from '../../../../mesh/revocation/revocations.ts'
import { RecordTable } from './record-table.ts'
import { ReservationTable } from './reservation-table.ts'
import type { CaRoot, Change, Holder, ImportedService, KvRecord, SessionLocks, VirtualIp } from '../records.ts'
import { SessionTable } from './session-table.ts'
import { TableFeed, type Fed, type Source } from './table-feed.ts'
import { partitionsTopic, Topics, type Changed, type Reading, type Subscription } from './topics.ts'
import { VirtualPortTable } from './virtual-ports.ts'
import type { NamedPorts } from '../../../../mesh/snapshot/snapshot.ts'
import type { CertificateRevocation } from '../../../../mesh/names/revoked-certificates.ts'

export type { CaRoot, ImportedService, KvRecord } from '../records.ts'
export type { Changed, Reading } from './topics.ts'

interface Subject {
  prefix: string
  apply: (change: Change, key: string) => void
  /** True if the key after the prefix is a single string, not a path to split and decode. */
  isWhole?: boolean
}

/**
 * A table that `Tables` does not expose to its readers, such as the ACL tokens. It is passed to `Tables.open`, and uses the same topics.
 */
export interface PrivateTable {
  readonly prefix: string
  apply(change: Change): void
  clear(): void
}

type OwnTables = (topics: Topics, tables: Tables) => readonly PrivateTable[]

export class Tables {
  readonly partitionName: string
  readonly #feed: TableFeed<Tables>
  readonly #topics: Topics
  readonly #catalog: InstancesTable
  readonly #imported: ImportedTable
  readonly #kv: KvTable
  readonly #config: RecordTable<ConfigEntry>
  readonly #entries: ExpandedEntries
  readonly #revocations: RevocationTable
  readonly #virtualPorts: VirtualPortTable
  readonly #sessions: SessionTable
  readonly #queries: RecordTable<PreparedQuery>
  readonly #peerings: RecordTable<StoredPeering>
  readonly #trustBundles: RecordTable<TrustBundle>
  readonly reservations: ReservationTable
  readonly holders: RecordTable<Holder>
  readonly histories: RecordTable<History & { modifyIndex: number }>
  /** By node and service. */
  readonly pendingChanges: RecordTable<PendingChange & { node: string; modifyIndex: number }>
  readonly #virtualIps: RecordTable<VirtualIp>
  readonly #clusterIps: RecordTable<ClusterIp>
  readonly #serviceRoutes: RecordTable<ServiceRoute>
  readonly #pods: RecordTable<PodRecord & { address: string }>
  readonly #podRanges: RecordTable<PodRanges>
  readonly #externalNames: RecordTable<ExternalName>
  readonly #suspensions: RecordTable<Suspension & { modifyIndex: number }>
  readonly #drains: RecordTable<Drain & { modifyIndex: number }>
  readonly #stops: RecordTable<{ node: string; proxyId: string }>
  readonly #sharePeriods: RecordTable<SharePeriod>
  readonly #partitions: RecordTable<Partition>
  /** The service that owns each virtual address. */
  readonly #addresses = new Map<string, { peer: string; service: string; address: string }>()
  /** The lower-case names that have a virtual address, by peer. */
  readonly #importedNames = new Map<string, Set<string>>()
  readonly #caRoots: RecordTable<CaRoot>
  #generation = 0
  readonly #revoked = new Map<string, CertificateRevocation>()
  readonly #lockDelays = new Set<string>()
  readonly #sessionLocks = new Map<string, SessionLocks>()
  /** Handlers by key prefix, in the order in which the changes of one revision are applied. Keys with other prefixes are ignored. */
  readonly #subjects: Subject[] = [
    { prefix: 'node/', apply: change => this.#catalog.applyNode(change) },
    { prefix: 'service/', apply: change => this.#catalog.applyService(change) },
    { prefix: 'check/', apply: change => this.#catalog.applyCheck(change) },
    { prefix: 'imported-data/', apply: change => this.#imported.applyChunk(change) },
    { prefix: 'imported/', apply: change => this.#imported.applyRecord(change) },
    { prefix: 'config/', apply: change => this.#applyConfig(change) },
    { prefix: 'peering/', apply: change => this.#peerings.apply(change) },
    { prefix: 'trust-bundle/', apply: change => this.#trustBundles.apply(change) },
    { prefix: 'virtual-ip/', apply: change => this.#applyVirtualIp(change) },
    { prefix: 'virtual-address/', apply: change => this.reservations.apply(change) },
    { prefix: 'cluster-ip/', apply: change => this.#clusterIps.apply(change) },
    { prefix: 'service-route/', apply: change => this.#serviceRoutes.apply(change) },
    { prefix: 'pod/', apply: change => this.#pods.apply(change) },
    { prefix: 'pod-ranges/', apply: change => this.#podRanges.apply(change) },
    { prefix: 'external-name/', apply: change => this.#externalNames.apply(change) },
    { prefix: 'suspension/', apply: change => this.#suspensions.apply(change) },
    { prefix: 'drain/', apply: change => this.#drains.apply(change) },
    { prefix: 'stop/', apply: change => this.#stops.apply(change) },
    { prefix: 'share-period/', apply: change => this.#sharePeriods.apply(change) },
    { prefix: 'holder/', apply: change => this.holders.apply(change) },
    { prefix: 'history/', apply: change => this.#applyHistory(change) },
    { prefix: 'pending/', apply: change => this.pendingChanges.apply(change) },
    { prefix: 'ca/root/', apply: change => this.#caRoots.apply(change) },
    { prefix: keys.generation(), apply: change => this.#applyGeneration(change), isWhole: true },
    { prefix: keys.revoked(''), apply: (change, key) => this.#applyRevocation(key, change), isWhole: true },
    { prefix: 'session/', apply: change => this.#sessions.apply(change) },
    {
      prefix: keys.sessionLocks(''),
      apply: ({ path: [id], value, modifyIndex }) =>
        void (value ? this.#sessionLocks.set(id!, { ...value, modifyIndex }) : this.#sessionLocks.delete(id!)),
    },
    { prefix: 'query/', apply: change => this.#queries.apply(change) },
    { prefix: 'kv/', apply: (change, key) => this.#kv.apply(key, change), isWhole: true },
    {
      prefix: lockDelays,
      apply: ({ value }, name) => void (value ? this.#lockDelays.add(name) : this.#lockDelays.delete(name)),
      isWhole: true,
    },
    { prefix: keys.partition(''), apply: change => this.#partitions.apply(change) },
    { prefix: existenceKey, apply: ({ value, modifyIndex }) => void (this.existsSince = value ? modifyIndex : undefined), isWhole: true },
    { prefix: floorPrefix, apply: (change, name) => this.#applyFloor(name, change), isWhole: true },
  ]
  readonly #private: readonly PrivateTable[]
  readonly #foreign = new Map<string, ForeignTables>()
  /** Empty tables, which are read in place of a partition that does not exist. */
  #empty: Tables | undefined
  /** The revision at which this partition was created; undefined for the default one, and once it is deleted. */
  existsSince: number | undefined

  private constructor(feed: TableFeed<Tables>, partition: string, topics: Topics, ownTables: OwnTables) {
    this.#feed = feed
    this.partitionName = partition
    this.#topics = topics
    this.#catalog = new InstancesTable(topics)
    this.#imported = new ImportedTable(topics)
    this.#kv = new KvTable(topics)
    this.#config = new RecordTable(topics, 'config', { grouped: true })
    this.#revocations = new RevocationTable(topics)
    this.#entries = new ExpandedEntries(this.#config, this.#revocations, topics, partition)
    delegatePeerTopics(topics, () => this.#revocations.current.all.length > 0)
    delegateRoutingDefaults(topics)
    this.#virtualPorts = new VirtualPortTable(topics, () => this.configEntries('service-defaults').value)
    this.#sessions = new SessionTable(topics)
    this.#queries = new RecordTable(topics, 'query')
    this.#peerings = new RecordTable(topics, 'peering')
    this.#trustBundles = new RecordTable(topics, 'trust-bundle')
    this.#virtualIps = new RecordTable(topics, 'virtual-ip')
    this.reservations = new ReservationTable(topics)
    this.#clusterIps = new RecordTable(topics, 'cluster-ip')
    this.#serviceRoutes = new RecordTable(topics, 'service-route')
    this.#pods = new RecordTable(topics, 'pod')
    this.#podRanges = new RecordTable(topics, 'pod-ranges')
    this.#externalNames = new RecordTable(topics, 'external-name')
    this.#suspensions = new RecordTable(topics, 'suspension')
    this.#drains = new RecordTable(topics, 'drain')
    this.#stops = new RecordTable(topics, 'stop', { grouped: true })
    this.#sharePeriods = new RecordTable(topics, 'share-period')
    this.holders = new RecordTable(topics, 'holder')
    this.histories = new RecordTable(topics, 'history')
    this.pendingChanges = new RecordTable(topics, 'pending')
    this.#caRoots = new RecordTable(topics, 'ca-roots')
    this.#partitions = new RecordTable(topics, partitionsTopic)
    this.#private = ownTables(topics, this)
    for (const table of this.#private) this.#subjects.push({ prefix: table.prefix, apply: change => table.apply(change) })
  }

  /**
   * Loads the store and returns the tables of the default partition. `ownTables` creates its private tables. `ofOthers` creates those of
   * each other partition, when that partition's first record is read.
   */
  static async open(store: Source, ownTables: OwnTables = () => [], ofOthers: OwnTables = () => []): Promise<Tables> {
    const feed = new TableFeed<Tables>(
      store,
      own => new Tables(own, defaultPartition, new Topics(), ownTables).#fed(),
      (name, ofDefault) => ofDefault.#another(name, ofOthers).#fed(),
    )
    await feed.load()
    return feed.ofDefault
  }

  /** Returns a partition's unfiltered tables; undefined if it does not exist. Readers in another partition must use `foreign` instead. */
  partition(name: string): Tables | undefined {
    return name === defaultPartition ? this.#feed.ofDefault : this.#feed.other(name)
  }

  /** Returns this partition's read access to another partition. */
  foreign(name: string): ForeignTables {
    const ofDefault = this.#feed.ofDefault
    const tables = () => this.partition(name) ?? (ofDefault.#empty ??= ofDefault.#another('', () => []))
    const found = this.#foreign.get(name) ?? new ForeignTables(name, this, tables)
    // Cache only existing partitions, because clients may ask for any name.
    if (this.partition(name)) this.#foreign.set(name, found)
    else this.#foreign.delete(name)
    return found
  }

  /** Whether the cluster has partitions besides the default one. */
  get hasPartitions(): boolean {
    return this.#feed.hasOthers
  }

  /** Lists the non-default partitions. Only the default partition's tables hold this list; elsewhere it is empty. */
  partitions(): Reading<Partition[]> {
    return this.#partitions.list()
  }

  partitionRecord(name: string): Reading<Partition | undefined> {
    return this.#partitions.get(name)
  }

  /** The last revision that was applied. */
  get revision(): number {
    return this.#feed.revision
  }

  /** Resolves when the tables have applied this revision. */
  reached(revision: number): Promise<void> {
    return this.#feed.reached(revision)
  }

  /** Resolves when the tables have caught up with the store. */
  current(): Promise<void> {
    return this.reached(this.#feed.store.revision)
  }

  /**
   * Several servers may share the store. Resolves once the tables have every write that any of them acknowledged before the call, and fails with `unavailable`
   * while the store does not answer. Undefined if there is nothing to wait for.
   */
  catchUp(): Promise<void> | undefined {
    return this.#feed.store.catchUp?.()?.then(() => this.current())
  }

  /** Milliseconds since the store last confirmed that this process has seen every write. */
  get lagMs(): number {
    return this.#feed.store.lagMs ?? 0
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

  /** Returns transactions that merge surplus floors (stored revisions of deletions). */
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

  findNode(test: (node: Node) => boolean): Node | undefined {
    return this.#catalog.findNode(test)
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

  /**
   * Returns the random IDs that mesh gateways register after a hot restart. When a new ID appears, a proxy drains its connections through
   * the gateways.
   */
  gatewayRestarts(): Reading<string[]> {
    const reading = this.gateways()
    return { ...reading, value: restartsOf(reading.value) }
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

  /** The state `any` matches all checks. */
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

  /** Exports and intentions have their sameness groups expanded, and the revocations applied. `asWritten` returns the stored form. */
  configEntry<K extends ConfigEntryKind>(kind: K, name: string): Reading<EntryOf<K> | undefined> {
    return this.#entries.get(kind, name) as Reading<EntryOf<K> | undefined>
  }

  configEntries<K extends ConfigEntryKind>(kind: K): Reading<EntryOf<K>[]>
  configEntries(kind?: ConfigEntryKind): Reading<ConfigEntry[]>
  configEntries(kind?: ConfigEntryKind): Reading<ConfigEntry[]> {
    return this.#entries.list(kind)
  }

  /** Unlike `configEntries`, this includes the intentions of services that have only derived denials. */
  enforcedIntentions(): Reading<EntryOf<'service-intentions'>[]> {
    return this.#entries.intentions()
  }

  /** The revoked shares and imports. */
  revocations(): Reading<Revocations> {
    return this.#topics.read(this.#revocations.current, revocationTopic)
  }

  /** Returns the sameness group that sets `DefaultForFailover`. Changes of other groups do not wake this reader. */
  defaultGroup(): Reading<SamenessGroup | undefined> {
    const group = this.configEntries('sameness-group').value.find(each => each.defaultForFailover)
    return this.#topics.read(group, defaultGroupTopic)
  }

  /** Returns the names whose service-defaults list ports. Changes of other fields do not wake this reader. */
  virtualPorts(): Reading<NamedPorts[]> {
    return this.#virtualPorts.read()
  }

  /** Returns the exported-services entry. Changes for other consumers do not wake this reader, so use only the rows that name `peer`. */
  exportsFor(peer: string): Reading<EntryOf<'exported-services'> | undefined> {
    return this.#topics.read(this.configEntry('exported-services', this.partitionName).value, peerTopic('exported-services', peer))
  }

  /**
   * Returns all enforced intentions. This reader is woken only by changes of the sources and revocations that name `peer`, or of their
   * entries' JWT requirement or audit mode.
   */
  intentionsFor(peer: string): Reading<EntryOf<'service-intentions'>[]> {
    return this.#topics.read(this.enforcedIntentions().value, peerTopic('service-intentions', peer))
  }

  protocol(service: string): Reading<string> {
    const own = this.configEntry('service-defaults', service)
    const global = routingDefaults(this)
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

  /** Returns the record that describes an imported service's instances, without topics. Meant for the code that writes imports. */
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

  /** Returns the stored versions (generations) of imported services that are no longer used, and can be deleted. */
  staleGenerations(peer: string, service?: string): { service: string; generation: string }[] {
    return this.#imported.staleGenerations(peer, service)
  }

  /** Returns the record of a name that a peer exports, with or without instances; undefined if the peer does not export it. */
  importedName(service: string, peer: string): Reading<VirtualIp | undefined> {
    return this.#virtualIps.get(peer, service)
  }

  /** Returns the names that a peer exports, with or without instances: in lower case, and unsorted. */
  importedNames(peer: string): Reading<string[]> {
    return this.#topics.read([...(this.#importedNames.get(peer) ?? [])], 'virtual-ip')
  }

  virtualIp(service: string, peer = ''): Reading<string | undefined> {
    const reading = this.#virtualIps.get(peer, service)
    return { ...reading, value: reading.value?.address }
  }

  /** The service that holds a virtual address. */
  virtualIpHolder(address: string): { peer: string; service: string } | undefined {
    return this.#addresses.get(address)
  }

  /** Like `virtualIpHolder`, but with topics to wait on. For a free address these cover all addresses, because any write may assign it. */
  virtualIpOwner(address: string): Reading<{ peer: string; service: string } | undefined> {
    const holder = this.#addresses.get(address)
    return holder ? { ...this.virtualIp(holder.service, holder.peer), value: holder } : this.#topics.read(undefined, 'virtual-ip')
  }

  virtualIpOwners(): Reading<{ peer: string; service: string }[]> {
    return this.#topics.read(this.virtualIps(), 'virtual-ip')
  }

  /** All virtual addresses in use, or those of one peer. */
  virtualIps(peer?: string): { peer: string; service: string; address: string }[] {
    const all = [...this.#addresses.values()]
    return peer === undefined ? all : all.filter(each => each.peer === peer)
  }

  clusterIps(): Reading<ClusterIp[]> {
    return this.#clusterIps.list()
  }

  clusterIp(namespace: string, name: string): Reading<ClusterIp | undefined> {
    return this.#clusterIps.get(namespace, name)
  }

  serviceRoute(namespace: string, name: string, port: number): Reading<ServiceRoute | undefined> {
    return this.#serviceRoutes.get(namespace, name, String(port))
  }

  pod(address: string): Reading<(PodRecord & { address: string }) | undefined> {
    return this.#pods.get(address)
  }

  pods(): Reading<(PodRecord & { address: string })[]> {
    return this.#pods.list()
  }

  podRanges(): Reading<PodRanges | undefined> {
    return this.#podRanges.get('all')
  }

  externalNames(): Reading<ExternalName[]> {
    return this.#externalNames.list()
  }

  suspensions(): Reading<(Suspension & { modifyIndex: number })[]> {
    return this.#suspensions.list()
  }

  /** The drain of a peer, or of this cluster if `peer` is empty. */
  drain(peer: string): Reading<(Drain & { modifyIndex: number }) | undefined> {
    return this.#drains.get(peer || thisCluster)
  }

  drains(): Reading<Drain[]> {
    return this.#drains.list()
  }

  /** The stopping proxies that are registered under this name. */
  stops(proxyService: string): Reading<{ node: string; proxyId: string }[]> {
    return this.#stops.list(nameKey(proxyService))
  }

  sharePeriod(peer: string, service: string, caller: string): SharePeriod | undefined {
    return this.#sharePeriods.get(peer, service, caller).value
  }

  kv(key: string): Reading<KvRecord | undefined> {
    return this.#kv.get(key)
  }

  kvList(prefix: string): Reading<KvRecord[]> {
    return this.#kv.list(prefix)
  }

  kvHasKeys(prefix: string): boolean {
    return this.#kv.hasKeys(prefix)
  }

  /** True for a key that cannot be locked yet. */
  isLockDelayed(key: string): boolean {
    return this.#lockDelays.size > 0 && this.#lockDelays.has(keys.lockDelay(key).slice(lockDelays.length))
  }

  /** The keys that a session holds. */
  keysHeldBy(session: string): KvRecord[] {
    return this.#kv.heldBy(session)
  }

  /** Lock records by session id. The session may already have been destroyed. */
  sessionLocks(): ReadonlyMap<string, SessionLocks> {
    return this.#sessionLocks
  }

  /** Sessions that hold a key. */
  lockHolders(): string[] {
    return this.#kv.holders()
  }

  /** Returns all sessions, sorted by id. */
  sessions(): Reading<Session[]> {
    return this.#sessions.list()
  }

  /** Returns the sessions of a node, unsorted. */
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
    const { value, index, topics } = this.#feed.ofDefault.#caRoots.list()
    return { value: { roots: value.sort((a, b) => a.createIndex - b.createIndex) }, index, topics }
  }

  /** The cluster's generation (generation.ts). A change wakes the readers of `caRoots`. */
  get generation(): number {
    return this.#feed.ofDefault.#generation
  }

  /** The revocations of leaf certificates in all partitions. */
  revoked(): Reading<CertificateRevocation[]> {
    const all = [...this.#feed.ofDefault.#revoked.values()].sort((a, b) => a.position - b.position)
    return this.#topics.read(all, 'revoked')
  }

  /** Closes the tables of all partitions. */
  close(): void {
    this.#feed.close()
  }

  #another(partition: string, ownTables: OwnTables): Tables {
    return new Tables(this.#feed, partition, new Topics(partition, this.#topics), ownTables)
  }

  #fed(): Fed<Tables> {
    return {
      tables: this,
      apply: events => this.#apply(events),
      deleteTree: (prefix, revision) => this.#kv.deleteTree(prefix, revision),
      commit: revision => this.#topics.commit(revision),
      clear: () => this.#clear(),
      restart: revision => this.#topics.restart(revision),
      close: () => this.#topics.close(),
    }
  }

  #clear(): void {
    for (const table of [
      this.#catalog,
      this.#imported,
      this.#config,
      this.#sessions,
      this.#queries,
      this.#peerings,
      this.#trustBundles,
      this.#virtualIps,
      this.reservations,
      this.#clusterIps,
      this.#serviceRoutes,
      this.#pods,
      this.#podRanges,
      this.#externalNames,
      this.#suspensions,
      this.#drains,
      this.#stops,
      this.pendingChanges,
      this.#sharePeriods,
      this.holders,
      this.histories,
      this.#revocations,
      this.#caRoots,
      this.#partitions,
      ...this.#private,
    ]) {
      table.clear()
    }
    this.#entries.updateWithheld()
    this.#generation = 0
    this.#revoked.clear()
    this.#addresses.clear()
    this.#virtualPorts.clear()
    this.#importedNames.clear()
    this.#lockDelays.clear()
    this.#sessionLocks.clear()
    this.#kv.clear()
    this.#topics.clear()
    this.existsSince = undefined
  }

  #apply(events: readonly WatchEvent[]): void {
    const bySubject = new Map<Subject, WatchEvent[]>()
    let last: Subject | undefined
    for (const event of events) {
      // The previous event's handler usually matches, because events are in key order. A match is final: no handler's prefix starts with
      // another's.
      if (!last || !event.key.startsWith(last.prefix)) last = this.#subjects.find(each => event.key.startsWith(each.prefix))
      if (!last) continue
      const known = bySubject.get(last)
      if (known) known.push(event)
      else bySubject.set(last, [event])
    }
    for (const subject of this.#subjects) {
      for (const event of bySubject.get(subject) ?? []) {
        const rest = event.key.slice(subject.prefix.length)
        const path = subject.isWhole ? [] : rest.split('/').map(decodeURIComponent)
        const value = event.value === null ? undefined : parseRecord(event.value)
        this.#topics.at(event.modRevision)
        subject.apply({ path, value, createIndex: event.createRevision, modifyIndex: event.modRevision }, rest)
      }
    }
    this.#catalog.seal()
    if (bySubject.keys().some(({ prefix }) => prefix === 'config/' || prefix === 'history/')) this.#entries.updateWithheld()
  }

  #applyHistory(change: Change): void {
    this.histories.apply(change)
    this.#revocations.apply(change)
  }

  #applyGeneration({ value }: Change): void {
    this.#generation = Number.isSafeInteger(value) ? Number(value) : 0
    this.#topics.touch('ca-roots')
  }

  #applyRevocation(key: string, { value }: Change): void {
    if (value) this.#revoked.set(key, value as CertificateRevocation)
    else this.#revoked.delete(key)
    this.#topics.touch('revoked')
  }

  #applyFloor(name: string, { value, modifyIndex }: Change): void {
    const revision = value === undefined ? undefined : modifyIndex
    if (this.#kv.applyFloor(name, revision)) return
    if (revision !== undefined) this.#catalog.applyFloor(name, revision)
    this.#topics.setFloor(name, revision)
  }

  #applyConfig(change: Change): void {
    const before = this.#config.get(...change.path).value
    const given = change.value as ConfigEntry | undefined
    // Keep the objects of unchanged peers, also after another server's write, so that what was derived from them stays cached.
    const value = before && given && listsPeers(given) && !wasRemembered(given) ? nextVersion(before, given) : given
    this.#config.apply({ ...change, value })
    const after = this.#config.get(...change.path).value
    if (change.path[0] === 'sameness-group') touchGroupTopics(this.#topics, [before, after] as SamenessGroup[], this.partitionName)
    else if (change.path[0] === 'proxy-defaults') touchRoutingDefaults(this.#topics, [before, after] as EntryOf<'proxy-defaults'>[])
    else if (change.path[0] === 'service-defaults') this.#virtualPorts.changed([before, after] as EntryOf<'service-defaults'>[])
    else touchPeerTopics(this.#topics, this.#entries.expand(before), this.#entries.expand(after))
  }

  #applyVirtualIp(change: Change): void {
    const [peer, service] = change.path as [string, string]
    const before = this.#virtualIps.get(peer, service).value
    // A restore may already have assigned the address to another service, so delete it only if this service still holds it.
    const holder = before && this.#addresses.get(before.address)
    if (holder?.peer === peer && holder.service === service) this.#addresses.delete(holder.address)
    this.#virtualIps.apply(change)
    const after = this.#virtualIps.get(peer, service).value
    if (after) this.#addresses.set(after.address, { peer, service, address: after.address })
    if (peer === '') return
    const names = this.#importedNames.get(peer) ?? new Set()
    if (after) names.add(service)
    else names.delete(service)
    if (names.size > 0) this.#importedNames.set(peer, names)
    else this.#importedNames.delete(peer)
  }
}
