/**
 * Wires a client agent. It runs the services and checks of its host, and relies on its servers for everything else. Its own store holds
 * only the local registrations, and none of the cluster's data.
 */
import { join } from 'node:path'
import { systemClock, type Clock } from '../lib/clock.ts'
import { ClusterClock } from '../lib/time/cluster-clock.ts'
import type { Closing } from '../lib/closing.ts'
import { messageOf } from '../lib/errors.ts'
import { followAddress } from '../lib/net/follow-address.ts'
import { LogTap, type Logger } from '../lib/log.ts'
import { createRegistry } from '../lib/metrics.ts'
import { extendsTokens } from '../mesh/acl/settings.ts'
import type { Node } from '../mesh/catalog/node.ts'
import { nodeApi, type NodeSet } from '../wire/node-link.ts'
import { ManagedServices } from './apps/managed-services.ts'
import type { Topics } from './catalog/tables/topics.ts'
import { Catalog } from './catalog/catalog.ts'
import { keys } from './catalog/keys.ts'
import { openClusterStore } from './catalog/open-cluster-store.ts'
import { ProxyNodes } from './agentless/proxy-nodes.ts'
import { Tables } from './catalog/tables/tables.ts'
import { centralConfigOf } from './client/central-config.ts'
import { ClientAccess, KeptClusterAcl } from './client/acl/client-access.ts'
import { Connection } from './client/link/connection.ts'
import { RemoteNames } from './client/dns/names.ts'
import { partitionOfNode } from './client/link/identity.ts'
import { FormerPorts } from './client/former-ports.ts'
import { OutageCache } from './client/outage-cache.ts'
import { NameDiskCache } from './client/dns/disk-cache.ts'
import { askForPending, askServer } from './client/relay/ask-server.ts'
import { SnapshotCache } from './client/snapshots/snapshot-cache.ts'
import { TokenCache } from './client/acl/token-cache.ts'
import { measureLink } from './client/link/metrics.ts'
import { Membership } from './client/link/membership.ts'
import { NodeAuthority } from './client/link/node-authority.ts'
import { ProxySnapshots } from './client/snapshots/proxy-snapshots.ts'
import { RegistrationTokens } from './local/registration-tokens.ts'
import { adoptSidecarToken } from './client/acl/sidecar-token.ts'
import { ReadCache } from './client/relay/read-cache.ts'
import { Relay } from './client/relay/relay.ts'
import { ReportedCatalog, Reporter } from './client/link/reporter.ts'
import { checkPartitions } from './config/definitions.ts'
import { advertisedAddress, hostAddresses, readHostNetwork } from '../lib/net/host-network.ts'
import type { JoinSettings } from './config/join-settings.ts'
import type { AgentConfig } from './config/load.ts'
import { mistakenFile, withMistakenToken } from './config/mistaken-token.ts'
import { clientDirectory, hasJoined } from './config/own-data.ts'
import { serveClientMetrics } from './telemetry/host-metrics.ts'
import { Coordinates } from './http/endpoints/catalog/coordinate.ts'
import { isForwarded } from './http/guard.ts'
import type { LocalParts } from './http/parts.ts'
import { isFromThisHost } from './http/registrant.ts'
import type { RelayRequest } from './http/server.ts'
import { ConfiguredServices } from './local/configured-services.ts'
import { continueMaintenance } from './local/consul-maintenance.ts'
import { LocalAgent } from './local/local-agent.ts'
import { apiPrograms } from './local/script-proofs.ts'
import { openLocalNode } from './local/local-node.ts'
import { ofClientAgent } from './diagnostics/notified-problems.ts'
import { Notifier } from './notify/notifier.ts'
import { factsOf, ownNode } from './self/own-facts.ts'
import { OwnHost } from './snapshots/own-host.ts'
import { warnOfRestartSettings } from './config/reloading.ts'
import type { Store } from './store/store.ts'
import { ClockFile } from './client/clock-file.ts'
import { dnsAddressMeta, isManaged, sidecarsTokenMeta } from '../mesh/catalog/single-host.ts'
import { identitiesAtServer, SidecarsToken } from './apps/sidecars-token.ts'
import { joinedHostToken } from './self/own-access.ts'

export interface ClientOptions {
  logger: Logger
  logs?: LogTap | undefined
  clock?: Clock
  closing: Closing
  /** Aborts the attempts to join. */
  signal?: AbortSignal | undefined
  /** Reads the configuration again and applies what the listeners use. */
  reread: () => Promise<AgentConfig>
}

export interface WiredClient {
  parts: LocalParts
  ca: NodeAuthority
  relay: RelayRequest
  names: RemoteNames
  dnsToken: () => string
  left: Promise<void>
}

/** The store is in this subdirectory, because a server would mistake a store directly in the data_dir for a cluster's. */
const storeDirectory = 'node'

export async function wireClient(given: AgentConfig, means: JoinSettings, options: ClientOptions): Promise<WiredClient> {
  const { logger, clock = systemClock, logs = new LogTap(), closing } = options
  const { dataDir, nodeName } = given
  const metrics = closing.keep(createRegistry('agent'), each => each.clear())
  const dir = dataDir && join(dataDir, storeDirectory)
  const recovery = `stop the agent, remove ${dir}, start it, and register the services again that its configuration does not have`
  const store = closing.keep(await openClusterStore({ dir, logger, recovery }))
  let clusterAcl!: KeptClusterAcl
  const tables = closing.keep(await Tables.open(store, (topics: Topics) => [(clusterAcl = new KeptClusterAcl(topics))]))
  const { data, id } = await openLocalNode(store, tables, given)

  // The join settings at startup. A reload replaces them, including the server addresses.
  const joinMeans = { ...means, trustsAnyone: given.allowUnauthenticatedClients }
  const mistaken = hasJoined(dataDir) ? undefined : mistakenFile(means)
  if (mistaken !== undefined) logger.warn(mistaken)
  const membership = closing.keep(
    await Membership.open({
      applicant: {
        node: nodeName,
        datacenter: means.datacenter,
        partition: means.partition,
        nodeId: id,
        domain: given.domain.replace(/\.$/, ''),
      },
      means: joinMeans,
      directory: dataDir && join(dataDir, clientDirectory),
      ...means,
      signal: options.signal,
      clock,
      logger,
    }).catch((error: unknown) => {
      throw withMistakenToken(error, means)
    }),
  )
  const { datacenter } = membership.identity
  const partition = partitionOfNode(membership.identity)
  const config = { ...given, datacenter }
  checkPartitions(config, partition)
  const connection = closing.keep(
    new Connection({
      addresses: () => membership.addresses,
      identity: () => membership.identity,
      onRefused: () => membership.refused(),
      seen: membership,
      isBusy: (): boolean => relay.isBusy,
      translateWanAddrs: config.translateWanAddrs,
      clock,
      logger,
    }),
  )
  membership.follow(connection)
  measureLink(connection, metrics, clock)
  closing.keep(serveClientMetrics(config.telemetry.hostMetricsAddress, connection, metrics, logger))
  const clusterClock = new ClusterClock(clock)
  if (dataDir) {
    const path = join(dataDir, clientDirectory, 'clock.json')
    closing.keep(new ClockFile({ path, clusterClock, link: connection, clock, logger }))
  }

  const secret = membership.identity.privateKeyPem
  const { downPolicy } = config.acl.remote
  const onDisk = dataDir ? closing.keep(new TokenCache(join(dataDir, clientDirectory, 'tokens.json'), secret, logger)) : undefined
  const keptTokens = extendsTokens(downPolicy) ? onDisk : undefined
  // Clear the token cache file, which is not updated under this `down_policy`. Its stale tokens must not apply if the policy changes back.
  if (!keptTokens) onDisk?.save([])
  const acl = closing.keep(
    new ClientAccess({
      link: connection,
      store,
      kept: clusterAcl,
      keptTokens,
      settings: config.acl,
      dataDir,
      node: nodeName,
      clock,
      clusterClock,
      logger,
    }),
  )
  const defaultToken = () => acl.agentTokens.get('default')
  const dnsToken = () => acl.agentTokens.forDns()
  const node = ownNode(config, membership.identity.nodeId)
  const tokens = await RegistrationTokens.open(store, nodeName)
  let reporter: Reporter | undefined
  const catalog = new ReportedCatalog(new Catalog({ store, tables, datacenter }), () => reporter)
  const { sidecarPorts, checkUpdateIntervalMs } = config
  const portsPath = dataDir && join(dataDir, clientDirectory, 'sidecar-ports.json')
  const portHistory = closing.keep(new FormerPorts(portsPath, logger))
  const localAgent = closing.keep(
    new LocalAgent({
      portHistory,
      store,
      tables,
      catalog,
      node,
      data,
      tokens,
      clock,
      logger,
      sidecarPorts,
      exposePorts: config.exposePorts,
      checkUpdateIntervalMs,
      apiPrograms: apiPrograms(store, acl.resolver),
    }),
  )
  await localAgent.start()
  const files = new ConfiguredServices(localAgent)
  await files.apply(config)
  if (dataDir) await continueMaintenance(localAgent, { dataDir, ownDir: join(dataDir, storeDirectory), logger })
  const hostToken = joinedHostToken(config)
  // As on a server, the apps and ports of a joined host outlive the token that has set them up.
  const tokenOf = (id: string) => (hostToken && isManaged(localAgent.service(id)) ? hostToken : acl.registrationToken(tokens.of(id)))
  const current = () => ({
    ...setOf(localAgent, tables.node(nodeName).value ?? node, tokenOf),
    checkTokens: acl.checkTokens(files.checks),
  })
  reporter = closing.keep(new Reporter({ link: connection, epoch: await nextEpoch(store, clock), current, clock, logger }))
  // An unresponsive server must not delay the start of this host's own services.
  await Promise.race([connection.open(), new Promise<void>(resolve => clock.after(hostToken ? currentRulesMs : serverPatienceMs, resolve))])
  await acl.start()
  await reporter.settled()

  const facts = { ...factsOf(config, node, undefined, clock), partition }
  const { advertisesFor } = given
  if (advertisesFor !== undefined) {
    const followsWan = given.advertiseAddrWan === given.advertiseAddr
    const derive = () => advertisedAddress(hostAddresses(readHostNetwork()), advertisesFor).address
    const move = async (address: string) => {
      // Update `given` as well as `config`, because a reload compares the new configuration with `given`.
      for (const each of [given, config]) Object.assign(each, { advertiseAddr: address }, followsWan && { advertiseAddrWan: address })
      facts.advertiseAddr = address
      await localAgent.moveNode(ownNode(config, node.id))
    }
    closing.keep(followAddress({ first: given.advertiseAddr, derive, move, clock, logger }))
  }
  let leave = () => {}
  const left = new Promise<void>(resolve => (leave = resolve))
  const lifecycle = {
    async reload() {
      const next = await options.reread()
      checkPartitions(next, partition)
      if (next.join) membership.reload({ ...next.join, trustsAnyone: next.allowUnauthenticatedClients })
      acl.reload(next.acl)
      await files.apply(next)
      facts.nodeMeta = next.nodeMeta
      const notes = warnOfRestartSettings(given, next, logger)
      // With new tokens, the server may accept registrations that it refused before.
      reporter?.changed()
      await reporter?.settled()
      logger.info('configuration reloaded')
      return { refused: refusedOf(localAgent, reporter?.refused ?? {}), notes }
    },
    leave({ mayReturn = false } = {}) {
      // Stop reporting this node's services first, because a later report would register the node again.
      reporter?.close()
      // A stopped host of `isthmus up` stays in the catalog, so that it can take over, `status` reports it, and `unimport` closes its ports.
      const hasProxies = snapshots.hasProxies || Boolean(hostToken)
      const timeoutMs = hostToken ? serverPatienceMs : leaveTimeoutMs
      void connection
        .call(nodeApi.leave, Buffer.from(JSON.stringify({ mayReturn, hasProxies })), { timeoutMs })
        .catch((error: unknown) => logger.warn({ error: messageOf(error) }, 'failed to notify the server that this node is leaving'))
        .finally(leave)
    },
  }
  const proxyNodes = closing.keep(new ProxyNodes({ tables, catalog, clock, logger }))
  const outageAdvice = hostToken && '. Calls continue on the last rules. Start the first host, or end all calls here: isthmus down'
  const relay: Relay = closing.keep(new Relay({ link: connection, node: nodeName, partition, defaultToken, outageAdvice, clock }))
  const sidecarsToken = hostToken
    ? new SidecarsToken(
        identitiesAtServer((path, body) => askServer(relay, path, hostToken, body)),
        () => config.nodeMeta[sidecarsTokenMeta],
      )
    : undefined
  const collect = (registered: string[]) => askForPending(connection, registered)
  const needsHost = () => dnsAddressMeta in config.nodeMeta
  const managed = closing.keep(new ManagedServices({ localAgent, collect, sidecarsToken, needsHost, clock, logger }))
  void managed.start()
  const read = async () => ofClientAgent(nodeName, connection.isUp)
  const parts = {
    config: facts,
    managed,
    notifier: closing.keep(new Notifier({ config, isPosting: () => true, read, store, clock, logger })),
    askServer: (path: string, token: string, body: object) => askServer(relay, path, token, body),
    tables,
    localAgent,
    proxyNodes,
    coordinates: new Coordinates(),
    metrics,
    logs,
    lifecycle,
    resolver: acl.resolver,
    acl,
    defaultToken,
    dnsToken,
    storeProblem: () => store.problem,
    centralConfig: centralConfigOf((path, headers) => relay.request(path, headers)),
  }
  const reads = closing.keep(
    new ReadCache({
      link: connection,
      defaultToken,
      isEnabled: given.httpConfig.useCache,
      relay: (request, response) => relay.relay(request, response),
      clock,
    }),
  )
  const cache = { directory: dataDir && join(dataDir, clientDirectory, 'snapshots'), secret, logger }
  // A removed host needs the cached snapshots to make its running sidecars refuse their callers.
  const kept = hostToken ? new OutageCache(cache, () => connection.isCutOff || membership.isRefused) : new SnapshotCache(cache)
  const snapshots = closing.keep(
    new ProxySnapshots({
      link: connection,
      node: nodeName,
      partition,
      kept,
      corrections: new OwnHost(tables, nodeName, () => Boolean(hostToken) && membership.isRefused),
      localAgent,
      resolver: acl.resolver,
      extendsTokens: extendsTokens(downPolicy),
      ...(hostToken && { patience: { keptMs: currentRulesMs, firstMs: currentRulesMs } }),
      defaultToken,
      async onAccepted(proxyId, token) {
        if (!(await adoptSidecarToken(proxyId, token, { localAgent, tokens, resolver: acl.resolver }))) return
        logger.info({ proxyId }, 'the token of a registration was deleted; the service now uses the token of its sidecar')
        reporter?.changed()
      },
      isClosing: () => closing.hasBegun,
      request: (path, headers, method) => relay.request(path, headers, method),
      metrics,
      clock,
      clusterClock,
      logger,
    }),
  )
  // Disconnect before the snapshot streams close; see `isClosing`.
  closing.keep(connection)
  const names = closing.keep(new RemoteNames({ link: connection, partition, defaultToken: dnsToken, metrics, clock, logger }))
  if (dataDir) {
    const path = join(dataDir, clientDirectory, 'dns-names.json')
    const { updates } = names
    closing.keep(new NameDiskCache({ updates, path, secret, defaultToken: dnsToken, clock, logger }))
  }
  // Restart open streams and reads, or they would stay authorized by the previous default token when ACLs are enforced.
  acl.agentTokens.onChange(() => {
    snapshots.renewDefaultToken()
    relay.renewDefaultToken()
    names.updates.checkToken()
    reporter?.changed()
  })
  const relayRequest: RelayRequest = (request, response, origin) => {
    // A request that came through an HTTP proxy is always relayed, because only a server may authorize it.
    if (!isForwarded(request.headers) && snapshots.serve(request, response, !isFromThisHost(origin, request.headers))) return 'stream'
    return reads.relay(request, response)
  }
  return { parts, ca: new NodeAuthority(membership), relay: relayRequest, names, dnsToken, left }
}

const leaveTimeoutMs = 5000
const serverPatienceMs = 1000
/** A joined host waits this long for a slow server, and then its proxies must ask again. Their requests time out after 10 s. */
const currentRulesMs = 8000

/**
 * Builds the report of this node's services and checks for a server. It omits the node's liveness check, which the server maintains itself.
 */
function setOf(agent: LocalAgent, node: Node, tokenOf: (serviceId: string) => string): Omit<NodeSet, 'epoch' | 'sequence'> {
  const services = [...agent.services().values()].map(service => ({ service, token: tokenOf(service.id) }))
  return { node, services, checks: [...agent.checks().values()] }
}

/** Lists the services and checks that the server refused, omitting the checks of refused services. */
function refusedOf(agent: LocalAgent, refused: Readonly<Record<string, string>>): Record<string, string> {
  const [services, checks] = [agent.services(), agent.checks()]
  return Object.fromEntries(
    Object.entries(refused).flatMap(([id, reason]) => {
      if (services.has(id)) return [[`service ${JSON.stringify(id)}`, reason]]
      const check = checks.get(id)
      return check && !Object.hasOwn(refused, check.serviceId) ? [[`check ${JSON.stringify(id)}`, reason]] : []
    }),
  )
}

/**
 * Returns this start's epoch, a number that increases with each start of the agent. A server uses it to tell an older report of the node's
 * services from a newer one.
 */
async function nextEpoch(store: Store, clock: Clock): Promise<number> {
  const entry = await store.get(keys.localEpoch())
  // The current time is a lower bound, so that the epoch does not decrease when the store was removed or replaced by an earlier copy.
  const epoch = Math.max(entry ? Number(Buffer.from(entry.value).toString()) + 1 : 1, Math.floor(clock.nowMs() / 1000))
  await store.txn({ ops: [{ op: 'put', key: keys.localEpoch(), value: Buffer.from(String(epoch)) }] })
  return epoch
}
