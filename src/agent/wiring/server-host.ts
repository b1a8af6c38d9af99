/** Wires the services, checks, apps and imported ports of a server's own host. */
import type { Clock } from '../../lib/clock.ts'
import { Closing } from '../../lib/closing.ts'
import type { Logger } from '../../lib/log.ts'
import { dnsAddressMeta, hostService, sidecarsTokenMeta } from '../../mesh/catalog/single-host.ts'
import { AccessControl } from '../identity/acl/access-control.ts'
import { ManagedServices } from '../operations/apps/managed-services.ts'
import { identitiesInStore, SidecarsToken } from '../operations/apps/sidecars-token.ts'
import { collectPending } from '../state/catalog/pending-changes.ts'
import { RegistrationTokens } from '../nodes/local/registration-tokens.ts'
import { LocalAgent } from '../nodes/local/local-agent.ts'
import { apiPrograms } from '../nodes/local/script-proofs.ts'
import { TokenCatalog } from '../nodes/local/token-catalog.ts'
import type { AgentConfig } from '../config/load.ts'
import { consulVersion, type ServerParts, type AgentFacts } from '../apis/http/parts.ts'
import { openData } from './data/open-data.ts'
import { ownNode } from './self/own-facts.ts'

type Data = Awaited<ReturnType<typeof openData>>

interface OwnServicesOptions extends Pick<Data, 'store' | 'tables' | 'catalog' | 'servers' | 'localNode'> {
  acl: AccessControl
  grpcTlsPort: number | undefined
  clock: Clock
  logger: Logger
}

export async function openOwnServices(config: AgentConfig, options: OwnServicesOptions, closing: Closing) {
  const { store, tables, catalog, servers, localNode, acl, grpcTlsPort, clock, logger } = options
  const node = ownNode(config, localNode.id)
  const ownCatalog = new TokenCatalog({ catalog, tables, logger, mayRegister: (token, needed) => acl.mayRegister(token, needed) })
  ownCatalog.define(config)
  const localAgent = new LocalAgent({
    store,
    tables,
    catalog: ownCatalog,
    node,
    tokens: await RegistrationTokens.open(store),
    data: localNode.data,
    trustsCatalog: localNode.isFirst,
    ...(!servers.isAlone && { others: servers }),
    clock,
    logger,
    sidecarPorts: config.sidecarPorts,
    exposePorts: config.exposePorts,
    serverService: {
      // Consul registers its RPC port here. isthmus has no such RPC, so this is the port at which other machines reach the server.
      port: grpcTlsPort ?? 0,
      meta: serverMeta(grpcTlsPort),
    },
    checkUpdateIntervalMs: config.checkUpdateIntervalMs,
    apiPrograms: apiPrograms(store, acl.resolver),
  })
  closing.keep(localAgent)
  await localAgent.start()
  return { node, ownCatalog, localAgent }
}

interface ManagedOptions extends Pick<Data, 'store' | 'tables'>, Pick<ServerParts, 'localAgent' | 'acl'> {
  facts: AgentFacts
  clock: Clock
  logger: Logger
}

export function openManagedServices(options: ManagedOptions, closing: Closing): ManagedServices {
  const { store, tables, localAgent, acl, facts, clock, logger } = options
  const sidecarsToken = new SidecarsToken(identitiesInStore(acl.tokens), () => facts.nodeMeta[sidecarsTokenMeta])
  const collect = (registered: string[]) => collectPending(facts.nodeName, registered, { store, tables })
  const needsHost = () => dnsAddressMeta in facts.nodeMeta
  const managed = closing.keep(new ManagedServices({ localAgent, collect, sidecarsToken, needsHost, clock, logger }))
  const closedPorts = () => tables.pendingChanges.get(facts.nodeName, hostService).topics
  closing.keep(tables.subscribe(closedPorts, () => void managed.settleAll()))
  return managed
}

/** Metadata of the `consul` service that Consul's own tools expect of a server. */
function serverMeta(grpcTlsPort: number | undefined): Record<string, string> {
  return {
    ...(grpcTlsPort !== undefined && { grpc_tls_port: String(grpcTlsPort) }),
    non_voter: 'false',
    raft_version: '3',
    read_replica: 'false',
    serf_protocol_current: '2',
    serf_protocol_max: '5',
    serf_protocol_min: '1',
    version: consulVersion,
  }
}
