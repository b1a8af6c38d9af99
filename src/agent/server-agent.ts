/**
 * Wires the control plane of a server: creates each component once, in the order of their dependencies, and closes them in reverse order.
 * The steps of single features are in the folder `wiring`. partitions/partition-services.ts creates the components of every admin
 * partition, and partition-parts.ts those of the non-default ones.
 */
import { dirname } from 'node:path'
import { hostPort } from '../lib/net/address.ts'
import { systemClock } from '../lib/clock.ts'
import { Closing } from '../lib/closing.ts'
import { LogTap, type Logger } from '../lib/log.ts'
import { createRegistry } from '../lib/metrics.ts'
import { kubernetesBuildName } from '../lib/version.ts'
import { watchAccessVersion } from './state/backup/access-version.ts'
import { keepDailyBackups } from './state/backup/daily-backups.ts'
import { activateStagedRoots } from './identity/ca/root-activation.ts'
import { serveHostMetrics } from './wiring/telemetry/host-metrics.ts'
import { awaitedParties } from './operations/access/roots.ts'
import { Backup } from './state/backup/backup.ts'
import { bootstrapEntries } from './state/catalog/entries/bootstrap-entries.ts'
import { ConfigEntries } from './state/catalog/entries/config-entries.ts'
import { ConfiguredServices } from './nodes/local/configured-services.ts'
import type { AgentConfig } from './config/load.ts'
import { startDnsServer, type DnsPartition, type DnsServerOptions } from './mesh/dns/server.ts'
import type { GrpcServer } from './apis/grpc/server.ts'
import { clusterHealth } from './apis/http/endpoints/operator/autopilot.ts'
import { Coordinates } from './apis/http/endpoints/catalog/coordinate.ts'
import { UserEvents } from './apis/http/endpoints/kv/event.ts'
import { serverMetrics } from './apis/http/endpoints/agent/server-metrics.ts'
import type { ServerParts } from './apis/http/parts.ts'
import type { Notifier } from './operations/notify/notifier.ts'
import { openServerNotifier } from './wiring/server-notifier.ts'
import { Peerings } from './mesh/peering/peerings.ts'
import { openData } from './wiring/data/open-data.ts'
import { certificateSeconds } from './wiring/data/open-engine.ts'
import { openNodeAccess } from './wiring/cluster/serve-nodes.ts'
import { ServerLinks, type ServerLinksOptions } from './wiring/cluster/server-links.ts'
import { ServerRelay, type ServerRelayOptions } from './wiring/cluster/server-relay.ts'
import { LeaderDuties } from './nodes/servers/duties.ts'
import { StoreHealth } from './nodes/servers/store-health.ts'
import { storeMetrics } from './state/store/metrics.ts'
import type { Migration } from './state/store/migration.ts'
import type { Store } from './state/store/store.ts'
import { whenReadAgain } from './state/store/keep-watching.ts'
import { factsOf } from './wiring/self/own-facts.ts'
import { warnOfRestartSettings } from './config/reloading.ts'
import { meshMetrics } from './operations/diagnostics/metrics.ts'
import type { Traffic } from './operations/diagnostics/traffic.ts'
import { WriteFailures } from './mesh/traffic/write-failures.ts'
import { firstAclRecords } from './identity/acl/partition-access.ts'
import { isHostOfUp } from '../mesh/catalog/single-host.ts'
import { PartitionRecords } from './state/catalog/partition-records.ts'
import { wirePartition } from './wiring/partitions/partition-parts.ts'
import { partitionServices } from './wiring/partitions/partition-services.ts'
import { Partitions } from './wiring/partitions/partitions.ts'
import { defaultPartition } from '../mesh/names/partition-name.ts'
import type { AgentOptions, OpenedAgent } from './agent.ts'
import { dataPlace } from './config/data-place.ts'
import { usesLoopbackDns } from './config/loopback-dns.ts'
import { openAccessControl, openCa } from './wiring/server-identity.ts'
import { openPeering } from './wiring/server-peering.ts'
import { openOwnServices, openManagedServices } from './wiring/server-host.ts'

export async function openServer(given: AgentConfig, context: WiringOptions): Promise<OpenedAgent> {
  const { config, parts, names, peerings, peerPort, grpcTlsPort, left } = await wireAgent(given, context)
  const { tables, metrics, resolver, acl, ca, nodes } = parts
  const data = dataPlace(config)
  if (ca.isNew && data !== undefined) {
    context.logger.warn(
      { data, trustDomain: ca.trustDomain },
      'found no data and created a new cluster, with a new CA and no intentions; to continue an existing one, stop this agent and correct the place of its data',
    )
  }
  const dns = {
    ...names,
    tables,
    resolver: parts.usesLoopbackDns ? acl.loopbackResolver : resolver,
    defaultToken: parts.dnsToken,
    metrics,
    logger: context.logger,
    datacenter: config.datacenter,
  }
  return {
    config,
    parts,
    ca,
    grpcTlsPort,
    left,
    peerPort,
    peerings: grpcTlsPort === undefined ? undefined : peerings,
    isNewCluster: ca.isNew,
    startDns: each => startDnsServer({ ...dns, ...each }),
    serveNodes: serve => nodes.start(serve),
  }
}

/** An agent without its HTTP and DNS servers. */
export interface WiredAgent {
  /** The configuration in force, which includes the cluster's stored choice of secure mode. */
  config: AgentConfig
  parts: ServerParts
  /** The sources that DNS needs besides the catalog. */
  names: Pick<DnsServerOptions, 'freshness' | 'query' | 'partitionOf'>
  store: Store
  peerings: Peerings
  peerPort: GrpcServer | undefined
  grpcTlsPort: number | undefined
  left: Promise<void>
  closing: Closing
}

interface WiringOptions extends AgentOptions {
  logger: Logger
  /** The logger's output, which API clients can stream. */
  logs?: LogTap
  /** Reads the configuration again. If this function is absent, a reload registers the current configuration once more. */
  reread?: () => Promise<AgentConfig>
  /** The resources that are already open. They are closed after the parts that are created here. */
  closing?: Closing
  /** Opens the store that this server shares with others. */
  openEngine?: () => Promise<Store>
  /** The data migrations; by default, those of this build. */
  migrations?: readonly Migration[]
}

/** Creates all parts and starts the gRPC server for peers, but not the HTTP and DNS servers. */
export async function wireAgent(given: AgentConfig, options: WiringOptions): Promise<WiredAgent> {
  const { logger, clock = systemClock } = options
  const { datacenter } = given
  const { closing = new Closing() } = options
  try {
    const metrics = closing.keep(createRegistry('agent'), each => each.clear())
    const { promise: left, resolve: leave } = resolvable()
    const { security, ...opened } = await openData(given, { ...options, clock, onOutdated: leave }, closing)
    const { config } = security
    const { aclRecords, members, leaderStore, localNode, elected, showOwn, formatChange, hasOlderServers, ...rest } = opened
    const { shared: sightings, recordsOf, ...data } = rest
    const { store, tables, catalog, sessions, servers } = data
    const writes = new WriteFailures(clock)
    store.onWrite = storeMetrics(metrics, writes)
    const isLeading = () => servers.isLeading
    const forAcl = { records: aclRecords, hasOtherServers: !servers.isAlone }
    const acl = await openAccessControl(config, { ...forAcl, store, leaderStore, isLeading, tables, clock, logger }, closing)
    let clockLagMs = () => 0
    const ca = await openCa(config, { store, leaderStore, tables, servers, clockLagMs: () => clockLagMs(), clock, logger }, closing)
    const shared = servers.isAlone ? { store: leaderStore } : { store, servers }
    const forPeers = { ...shared, tables, ca, datacenter, clock, logger, metrics, build: options.extension && kubernetesBuildName }
    const { peerings, peerPort } = await openPeering(config, forPeers, closing)
    const grpcTlsPort = peerPort?.port

    const { node, ownCatalog, localAgent } = await openOwnServices(config, { ...data, localNode, acl, grpcTlsPort, clock, logger }, closing)
    const keepProtocols = () => keepOlderProtocols(data.configEntries, logger)
    await keepProtocols()
    await bootstrapEntries(config.configEntries.bootstrap, data.configEntries, logger)
    const files = new ConfiguredServices(localAgent)
    await files.apply(config)
    const peers = config.peering.enabled && config.connect.enabled
    const records = new PartitionRecords({ store, tables, firstRecords: firstAclRecords(), clock })
    const partitions = new Partitions({ records, tables, clock, logger })
    const forServices = { node: config.nodeName, tables, leaderStore, writers: data, acl, ca, peerings, clock, logger }
    const { snapshots, ...services } = partitionServices(config, forServices, closing)
    const duties = [
      partitions,
      ...services.catalogDuties,
      new StoreHealth({ members: () => servers.storeMembers(), clock, logger }),
      ...(formatChange ? [formatChange] : []),
      ...services.peeringDuties,
    ]
    const reached = (revision: number) => tables.reached(revision)
    const leading = closing.keep(new LeaderDuties({ leadership: elected, duties, reached, clock, logger }))
    await leading.begin()

    const facts = factsOf(config, node, grpcTlsPort, clock)
    const memory = { events: new UserEvents(), coordinates: new Coordinates() }
    const backup = new Backup({
      store,
      tables,
      clock,
      logger,
      node: { id: node.id, name: config.nodeName, address: hostPort(config.advertiseAddr, grpcTlsPort ?? 0) },
      isAlone: servers.isAlone,
      datacenter: config.datacenter,
      maxUnpackedBytes: config.limits.snapshotMaxUnpackedSize,
      migrations: options.migrations,
      hasOlderServers,
      onNewKey: () => acl.agentTokens.sealAgain(),
      prepareRestore: local => {
        const restoreAgent = localAgent.prepareRestore(local)
        return async () => {
          await restoreAgent()
          await acl.start()
          await keepProtocols()
          if (!servers.isAlone) {
            await elected.seize()
            await leading.settled()
          } else {
            await sessions.start()
            if (peers) await peerings.restart()
            await partitions.restart()
          }
          await nodes.openIfNeeded()
        }
      },
    })
    const reload = async () => {
      const next = (await options.reread?.()) ?? config
      acl.reload(next.acl)
      ownCatalog.define(next)
      await files.apply(next)
      facts.nodeMeta = next.nodeMeta
      facts.unenforcedKeys = next.unenforcedKeys
      await showOwn({ meta: next.nodeMeta })
      const notes = warnOfRestartSettings(config, next, logger)
      logger.info('configuration reloaded')
      return { refused: ownCatalog.refused, notes }
    }
    const lifecycle = { reload, leave: () => void Promise.resolve(serverNodes?.leave(localAgent)).finally(leave) }
    const logs = options.logs ?? new LogTap()
    const serving = {
      metrics,
      logs,
      lifecycle,
      resolver: acl.resolver,
      acl,
      defaultToken: () => acl.agentTokens.get('default'),
      dnsToken: () => acl.agentTokens.forDns(),
      usesLoopbackDns: usesLoopbackDns(config),
    }
    const names = {
      ...services.names,
      partitionOf: (name: string): DnsPartition | undefined => (name === defaultPartition ? names : partitions.wired(name)?.names),
    }
    const others = servers.isAlone
      ? undefined
      : openOthers({ servers, tables, ca, datacenter, defaultToken: serving.defaultToken, clock, logger }, closing)
    const health = () => clusterHealth({ servers, others, roster, tables })
    const later = { roster: () => roster, nodes: () => nodes, hookFailures: () => notifier.failures }
    const traffic: Traffic = services.openTraffic({
      servers,
      others,
      writes,
      health,
      backup,
      dataDir: config.etcd && config.dataDir,
      isUnprotected: () => !security.isChosen && !acl.resolver.deniesByDefault,
      ...later,
    })
    const notifier: Notifier = closing.keep(openServerNotifier({ config, servers, others, traffic, store, clock, logger }))
    const access = {
      ...names,
      store,
      servers,
      others,
      members,
      catalog,
      ca,
      acl,
      snapshots,
      metrics,
      hasOtherServers: !servers.isAlone,
      opened: (nodePort: number) => showOwn({ nodePort }),
      clock,
      logger,
    }
    const { nodes, roster, serverNodes, ofPartition } = openNodeAccess(config, { ...access, traffic, autopilot: data.autopilot }, closing)
    await showOwn({ grpcTlsPort: grpcTlsPort ?? 0 })
    await serverNodes?.start()
    if (others) {
      const storeAgain = () => {
        localAgent.storeAgain()
        // Disconnect the client agents, so that they reconnect and report all their registrations again.
        for (const { id } of members.values()) nodes.disconnect(id)
      }
      closing.keep(whenReadAgain(store, storeAgain))
    }
    const mesh = { ca, peerings, snapshots, traffic }
    const centralConfig = () => Promise.resolve(tables.configEntry('proxy-defaults', 'global').value?.config)
    const managed = openManagedServices({ ...data, localAgent, acl, facts, clock, logger }, closing)
    const parts = {
      config: facts,
      managed,
      notifier,
      nodes,
      roster,
      ...data,
      localAgent,
      ...memory,
      backup,
      ...mesh,
      ...serving,
      others,
      centralConfig,
      partitions,
    }
    const cluster = {
      config,
      parts,
      store,
      leaderStore,
      shared: sightings,
      hasOlderServers,
      recordsOf,
      ofPartition,
      writes,
      health,
      clock,
      logger,
    }
    closing.keep(partitions).open(parts, (own, ending) => wirePartition(cluster, own, ending))
    clockLagMs = () => Math.max(traffic.clockLagMs, ...Array.from(partitions.all(), each => each.parts.traffic.clockLagMs))
    const awaited = (signal: AbortSignal) => awaitedParties(parts, signal)
    closing.keep(activateStagedRoots({ ca, awaited, isLeading, clock, logger }))
    meshMetrics(metrics, { tables, peerings, ca, traffic, partitions: () => Array.from(partitions.all(), each => each.parts), clock })
    if (others) serverMetrics(metrics, parts, () => certificateSeconds(config.etcd, clock))
    await closing.keep(backup).completeRestore()
    managed.start()
    closing.keep(serveHostMetrics(config.telemetry.hostMetricsAddress, parts, logger))
    const clusterName = () => `${datacenter}-${ca.trustDomain.slice(0, 8)}`
    if (config.backupDir) {
      const accessVersion = closing.keep(watchAccessVersion(store)).read
      // The default backups of `up` are lost with the host, so `check` still asks for another one.
      const isRecorded = !isHostOfUp(config.nodeMeta) || dirname(config.backupDir) !== config.dataDir
      closing.keep(keepDailyBackups({ directory: config.backupDir, isRecorded, backup, clusterName, accessVersion, clock, logger }))
    }
    return { config, parts, names, store, peerings, peerPort, grpcTlsPort, left, closing }
  } catch (error) {
    await closing.close()
    throw error
  }
}

/** Creates the client through which this server queries the other servers. */
function openOthers(options: ServerLinksOptions & Omit<ServerRelayOptions, 'links'>, closing: Closing): ServerRelay {
  const links = closing.keep(new ServerLinks(options))
  return closing.keep(new ServerRelay({ ...options, links }))
}

function resolvable(): { promise: Promise<void>; resolve: () => void } {
  let resolve = () => {}
  const promise = new Promise<void>(done => (resolve = done))
  return { promise, resolve }
}

async function keepOlderProtocols(configEntries: ConfigEntries, logger: Logger): Promise<void> {
  const services = await configEntries.keepProtocols()
  if (services.length === 0) return
  logger.warn(
    { services },
    'service-defaults entries without a protocol now mean tcp; wrote the protocol from proxy-defaults into these, so that they keep it',
  )
}
