/**
 * Wires a client agent. It runs the services and checks of its host, and relies on its servers for everything else. Its own store holds
 * only the local registrations, and none of the cluster's data.
 */
import { join } from 'node:path'
import { systemClock, type Clock } from '../lib/clock.ts'
import type { Closing } from '../lib/closing.ts'
import { messageOf } from '../lib/errors.ts'
import { followAddress } from '../lib/net/follow-address.ts'
import { LogTap, type Logger } from '../lib/log.ts'
import { createRegistry } from '../lib/metrics.ts'
import { nodeApi } from '../wire/cluster/node-link.ts'
import { ManagedServices } from './operations/apps/managed-services.ts'
import type { Topics } from './state/catalog/tables/topics.ts'
import { openClusterStore } from './state/catalog/open-cluster-store.ts'
import { ProxyNodes } from './nodes/agentless/proxy-nodes.ts'
import { Tables } from './state/catalog/tables/tables.ts'
import { centralConfigOf } from './client/central-config.ts'
import { KeptClusterAcl } from './client/acl/client-access.ts'
import { RemoteNames } from './client/dns/names.ts'
import { askForPending, askServer } from './client/relay/ask-server.ts'
import { NodeAuthority } from './client/link/node-authority.ts'
import { Relay } from './client/relay/relay.ts'
import { checkPartitions } from './config/definitions.ts'
import { advertisedAddress, hostAddresses, readHostNetwork } from '../lib/net/host-network.ts'
import type { JoinSettings } from './config/join-settings.ts'
import type { AgentConfig } from './config/load.ts'
import { Coordinates } from './apis/http/endpoints/catalog/coordinate.ts'
import type { LocalParts } from './apis/http/parts.ts'
import type { RelayRequest } from './apis/http/server.ts'
import { LocalAgent } from './nodes/local/local-agent.ts'
import { openLocalNode } from './nodes/local/local-node.ts'
import { ofClientAgent } from './operations/diagnostics/notified-problems.ts'
import type { Subject } from '../wire/cluster/notified-problems.ts'
import { Notifier } from './operations/notify/notifier.ts'
import { factsOf, ownNode } from './wiring/self/own-facts.ts'
import { usesLoopbackDns } from './config/loopback-dns.ts'
import { warnOfRestartSettings } from './config/reloading.ts'
import { dnsAddressMeta, sidecarsTokenMeta } from '../mesh/catalog/single-host.ts'
import { identitiesAtServer, SidecarsToken } from './operations/apps/sidecars-token.ts'
import { joinedHostToken } from './wiring/self/own-access.ts'
import { storeDirectory, openClientHost } from './wiring/client-host.ts'
import { openLink } from './wiring/client-link.ts'
import { openClientAccess } from './wiring/client-access.ts'
import { currentRulesMs, openClientCaches } from './wiring/client-caches.ts'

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

export async function wireClient(given: AgentConfig, settings: JoinSettings, options: ClientOptions): Promise<WiredClient> {
  const { logger, clock = systemClock, logs = new LogTap(), closing } = options
  const { dataDir, nodeName } = given
  const metrics = closing.keep(createRegistry('agent'), each => each.clear())
  const dir = dataDir && join(dataDir, storeDirectory)
  const recovery = `stop the agent, remove ${dir}, start it, and register the services again that its configuration does not have`
  const store = closing.keep(await openClusterStore({ dir, logger, recovery }))
  let clusterAcl!: KeptClusterAcl
  const tables = closing.keep(await Tables.open(store, (topics: Topics) => [(clusterAcl = new KeptClusterAcl(topics))]))
  const { data, id } = await openLocalNode(store, tables, given)

  const context = { clock, logger, closing }
  const link = await openLink(given, settings, { ...context, id, metrics, signal: options.signal, isBusy: (): boolean => relay.isBusy })
  const { config, partition, membership, connection } = link
  const acl = openClientAccess({ ...context, ...link, store, clusterAcl })
  const defaultToken = () => acl.agentTokens.get('default')
  const dnsToken = () => acl.agentTokens.forDns()
  const hostToken = joinedHostToken(config)
  const host = await openClientHost({ ...context, ...link, store, tables, data, acl, hostToken })
  const { node, catalog, localAgent, files, reporter } = host
  // An unresponsive server must not delay the start of this host's own services.
  await Promise.race([connection.open(), new Promise<void>(resolve => clock.after(hostToken ? currentRulesMs : serverTimeoutMs, resolve))])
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
      facts.unenforcedKeys = next.unenforcedKeys
      const notes = warnOfRestartSettings(given, next, logger)
      // With new tokens, the server may accept registrations that it refused before.
      reporter.changed()
      await reporter.settled()
      logger.info('configuration reloaded')
      return { refused: refusedOf(localAgent, reporter.refused), notes }
    },
    leave({ mayReturn = false } = {}) {
      // Stop reporting this node's services first, because a later report would register the node again.
      reporter.close()
      // A stopped host of `isthmus up` stays in the catalog, so that it can take over, `status` reports it, and `unimport` closes its ports.
      const hasProxies = snapshots.hasProxies || Boolean(hostToken)
      const timeoutMs = hostToken ? serverTimeoutMs : leaveTimeoutMs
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
  managed.start()
  const read = async (open: readonly Subject[]) => ofClientAgent(nodeName, connection.isUp, open)
  const parts = {
    config: facts,
    managed,
    notifier: closing.keep(new Notifier({ config, isResponsible: () => true, read, store, clock, logger })),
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
    usesLoopbackDns: usesLoopbackDns(config),
    storeProblem: () => store.problem,
    centralConfig: centralConfigOf((path, headers) => relay.request(path, headers)),
  }
  const { snapshots, names, relayRequest } = openClientCaches({ ...parts, ...context, ...link, ...host, relay, hostToken })
  return { parts, ca: new NodeAuthority(membership), relay: relayRequest, names, dnsToken, left }
}

const leaveTimeoutMs = 5000
const serverTimeoutMs = 1000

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
