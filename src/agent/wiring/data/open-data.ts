/**
 * Opens a server's store, which is either local or shared with other servers. Also creates the tables (the in-memory copy of the stored
 * data) and the components that write to the store.
 */
import { dirname } from 'node:path'
import { RollbackWatch } from '../../state/backup/rollback-watch.ts'
import { migrateRevocations } from '../../state/catalog/revocation-migration.ts'
import type { Clock } from '../../../lib/clock.ts'
import type { Closing } from '../../../lib/closing.ts'
import { MeshError } from '../../../lib/errors.ts'
import type { Logger } from '../../../lib/log.ts'
import { version } from '../../../lib/version.ts'
import { AclTables } from '../../identity/acl/acl-tables.ts'
import { AuditLog } from '../../state/audit/audit-log.ts'
import { AuditWriter } from '../../state/audit/audit-writer.ts'
import { Catalog } from '../../state/catalog/catalog.ts'
import { ConfigEntries } from '../../state/catalog/entries/config-entries.ts'
import { keys } from '../../state/catalog/keys.ts'
import { KvStore } from '../../state/kv/kv.ts'
import { openClusterStore, openClusterStoreOfMany } from '../../state/catalog/open-cluster-store.ts'
import { migrations as presentMigrations } from '../../state/catalog/open-store.ts'
import { Observations } from '../../operations/observed/observations.ts'
import { LostProxies } from '../../nodes/agentless/lost-proxies.ts'
import { ProxyNodes } from '../../nodes/agentless/proxy-nodes.ts'
import { Queries } from '../../state/catalog/queries.ts'
import { Sessions } from '../../state/kv/sessions.ts'
import { Tables } from '../../state/catalog/tables/tables.ts'
import type { Topics } from '../../state/catalog/tables/topics.ts'
import { Transactions } from '../../state/kv/transactions.ts'
import { refuseExampleKey } from '../../config/example-key.ts'
import type { AgentConfig } from '../../config/load.ts'
import { openLocalNode } from '../../nodes/local/local-node.ts'
import { openClusterSecurity } from './cluster-security.ts'
import { refuseOtherDatacenter } from './new-cluster.ts'
import { MemberTable } from '../../mesh/members/members.ts'
import { awaitOwnPlace } from '../../nodes/servers/duplicate-servers.ts'
import { ProxySightings, SightingsTable } from '../../nodes/agentless/proxy-sightings.ts'
import { Autopilot, AutopilotTable } from '../../nodes/servers/autopilot.ts'
import { FormatChange, refuseOldServers } from '../../nodes/servers/format-change.ts'
import { ElectionTable, ServerTable, type ServerRecord } from '../../nodes/servers/server-table.ts'
import { Presence } from '../../nodes/servers/presence.ts'
import { Servers } from '../../nodes/servers/servers.ts'
import { AppliedFiles } from '../../state/catalog/applied-files.ts'
import { latestFormat, type Migration } from '../../state/store/migration.ts'
import type { Store } from '../../state/store/store.ts'
import { LeaderElection } from '../../state/store/leader-election.ts'
import { Holders } from '../../nodes/agentless/holders.ts'
import { OpenRestrictions } from '../../state/catalog/open-restrictions.ts'
import { Drains } from '../../state/catalog/drains.ts'
import { PortOwners } from '../../state/catalog/port-owners.ts'

export interface DataOptions {
  logger: Logger
  clock: Clock
  /** Opens the shared store, instead of the etcd in the configuration. With neither, the server uses a local store. */
  openEngine?: (() => Promise<Store>) | undefined
  /** Aborts the wait for etcd. */
  signal?: AbortSignal | undefined
  /** Called when other servers have migrated the data to a format that this build cannot read. */
  onOutdated?: (() => void) | undefined
  /** The data migrations; by default, those of this build. */
  migrations?: readonly Migration[] | undefined
}

export async function openData(given: AgentConfig, options: DataOptions, closing: Closing) {
  const { logger, clock, migrations = presentMigrations } = options
  const { datacenter, dataDir: dir, encryptKey, etcd } = given
  // A single server does not load the engine for etcd.
  const openEngine = options.openEngine ?? (etcd && (async () => (await import('./open-engine.ts')).openEtcd(etcd, options)))
  const isAlone = openEngine === undefined
  const ofMany = { dir, encryptKey, migrations, onOutdated: options.onOutdated, logger }
  const sharedStore = openEngine && (await openClusterStoreOfMany({ ...ofMany, openEngine: () => openShared(openEngine, given) }))
  const store = closing.keep(sharedStore ?? (await openClusterStore({ dir, logger })))
  const audit = new AuditWriter({ store, server: given.nodeName, clock, logger })
  store.aroundWrite = (txn, write) => audit.write(txn, write)
  if (sharedStore)
    await closing.keep(new RollbackWatch({ store, dataDir: dirname(store.keyFile), server: given.nodeName, clock, logger })).start()
  const security = await openClusterSecurity(given, store, logger)
  const { config } = security
  const sightings = new SightingsTable()
  let aclRecords!: AclTables
  let members!: MemberTable
  let serverTable!: ServerTable
  let election!: ElectionTable
  const autopilotTable = new AutopilotTable()
  const ownTables = (topics: Topics) => [
    sightings,
    ...(aclRecords = new AclTables(topics)).all(),
    (members = new MemberTable(topics)),
    (serverTable = new ServerTable(topics)),
    (election = new ElectionTable(topics)),
    autopilotTable,
  ]
  const privateTables = new WeakMap<Tables, { records: AclTables; members: MemberTable }>()
  const ofOthers = (topics: Topics, ofPartition: Tables) => {
    const records = new AclTables(topics, { partition: ofPartition.partitionName, cluster: aclRecords })
    const own = { records, members: new MemberTable(topics) }
    privateTables.set(ofPartition, own)
    return [...records.all(), own.members]
  }
  const tables = closing.keep(await Tables.open(store, ownTables, ofOthers))
  if (etcd) refuseOtherCluster(tables, serverTable, datacenter, etcd.prefix)
  const localNode = await openLocalNode(store, tables, config, !isAlone)
  if (isAlone) checkDatacenter(tables, members, { id: localNode.id, datacenter }, logger)
  const own: ServerRecord = {
    id: localNode.id,
    data: localNode.data,
    node: config.nodeName,
    address: config.advertiseAddr,
    wanAddress: config.advertiseAddrWan,
    grpcTlsPort: 0,
    nodePort: 0,
    version,
    dataFormat: latestFormat(migrations),
    meta: config.nodeMeta,
    hooks: [...(config.notifyUrlFile ? ['notify'] : []), ...(config.heartbeatUrlFile ? ['heartbeat'] : [])],
    startedAt: clock.nowMs(),
    createIndex: 0,
    modifyIndex: 0,
  }
  if (sharedStore) {
    await awaitOwnPlace(serverTable, own, clock)
    await refuseOldServers(serverTable, own, sharedStore.format)
  }
  const elected = closing.keep(
    new LeaderElection({ store, key: keys.leader(), server: isAlone ? config.nodeName : own.id, isAlone, clock, logger }),
  )
  await elected.start()
  const servers = new Servers({ isAlone, own: () => own, table: serverTable, election, leadership: elected, store })
  const presence = isAlone ? undefined : closing.keep(new Presence({ store, own: () => own, clock, logger }))
  await presence?.show()
  const shared = isAlone ? undefined : closing.keep(new ProxySightings({ servers, table: sightings, store, clock, logger }))
  const leaderStore = elected.store
  const hasOlderServers = () => sharedStore?.format.isBehind === true
  const migrateRelated = () => migrateRevocations(store, tables, datacenter)
  if (!hasOlderServers()) await migrateRelated()
  return {
    security,
    store,
    tables,
    localNode,
    aclRecords,
    members,
    elected,
    leaderStore,
    servers,
    formatChange: sharedStore && new FormatChange({ format: sharedStore.format, servers, migrateRelated, clock, logger }),
    hasOlderServers,
    autopilot: new Autopilot({ store, tables, table: autopilotTable }),
    /** Updates this server's record, and publishes it to the other servers. */
    showOwn: async (change: Partial<Pick<ServerRecord, 'grpcTlsPort' | 'nodePort' | 'meta'>>) => {
      Object.assign(own, change)
      await presence?.show()
    },
    shared,
    recordsOf: (ofPartition: Tables) => privateTables.get(ofPartition)!,
    ...openWriters(config, { store, leaderStore, tables, shared, hasOlderServers, clock, logger }, closing),
  }
}

export interface WriterOptions {
  store: Store
  leaderStore: Store
  tables: Tables
  shared: ProxySightings | undefined
  /** Returns true while servers of the previous release may use the store. */
  hasOlderServers: () => boolean
  clock: Clock
  logger: Logger
}

/** Creates the components that write to the store of one partition. */
export function openWriters({ datacenter, sessionTtlMinMs }: AgentConfig, options: WriterOptions, closing: Closing) {
  const { store, leaderStore, tables, shared, hasOlderServers, clock, logger } = options
  const catalog = new Catalog({ store, tables, datacenter })
  const lost = new LostProxies(store)
  return {
    catalog,
    lostProxies: lost,
    holders: new Holders({ store, tables, clock, logger }),
    observations: new Observations({ store, tables, clock }),
    appliedFiles: new AppliedFiles(store, tables),
    openRestrictions: new OpenRestrictions(store),
    portOwners: new PortOwners(store, tables),
    drains: new Drains(store, tables),
    audit: new AuditLog(store),
    proxyNodes: closing.keep(new ProxyNodes({ tables, catalog, lost, shared, clock, logger })),
    configEntries: new ConfigEntries({ store, tables, datacenter, hasOlderServers }),
    kv: new KvStore({ store, tables }),
    sessions: closing.keep(new Sessions({ store, leaderStore, tables, clock, logger, minTtlMs: sessionTtlMinMs })),
    transactions: new Transactions({ store, tables, datacenter }),
    queries: new Queries({ store, tables, datacenter }),
  }
}

async function openShared(openEngine: () => Promise<Store>, { namedServers, datacenter, encryptKey }: AgentConfig): Promise<Store> {
  const engine = await openEngine()
  try {
    if (await engine.get(keys.clusterKey())) return engine
    refuseExampleKey(encryptKey)
    await refuseOtherDatacenter(namedServers, datacenter)
    return engine
  } catch (error) {
    await engine.close()
    throw error
  }
}

/** Throws if a server of another datacenter uses the same etcd prefix, because the two clusters would merge. */
function refuseOtherCluster(tables: Tables, servers: ServerTable, datacenter: string, prefix: string): void {
  for (const { node } of servers.list().value) {
    const other = tables.node(node).value?.datacenter
    if (other === undefined || other === datacenter) continue
    throw new MeshError(
      'invalid',
      `the server ${node}, whose data are in etcd under ${prefix}, too, is in the datacenter ${other}, and this one in ${datacenter}; set the same datacenter, or another store.etcd.prefix for another cluster`,
    )
  }
}

/**
 * Guards against an accidental rename of the datacenter, for example by a forgotten flag. The datacenter's name is in the certificates by
 * which hosts and peers verify the server.
 */
function checkDatacenter(
  tables: Tables,
  members: MemberTable,
  { id, datacenter }: { id: string; datacenter: string },
  logger: Logger,
): void {
  const before = tables.nodes().value.find(node => node.id === id)?.datacenter
  if (!before || before === datacenter) return
  if (members.list().value.some(member => !member.isServer && member.state !== 'left')) {
    throw new MeshError(
      'invalid',
      `data_dir holds the datacenter ${before}, and this server is set to ${datacenter}: its hosts could not reach it; start it with --datacenter ${before}. To rename the cluster, have all hosts leave first, and join them again`,
    )
  }
  logger.warn(
    { before, datacenter },
    'the datacenter was renamed: peers that dial it need new tokens; to undo this, set datacenter and restart',
  )
}
