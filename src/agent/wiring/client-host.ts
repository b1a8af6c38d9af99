/** Wires the services and checks of a client agent's host, and their reports to a server. */
import { join } from 'node:path'
import type { Clock } from '../../lib/clock.ts'
import type { Closing } from '../../lib/closing.ts'
import type { Logger } from '../../lib/log.ts'
import type { Node } from '../../mesh/catalog/node.ts'
import type { NodeSet } from '../../wire/cluster/node-link.ts'
import { Catalog } from '../state/catalog/catalog.ts'
import { keys } from '../state/catalog/keys.ts'
import { ClientAccess } from '../client/acl/client-access.ts'
import { FormerPorts } from '../client/former-ports.ts'
import { RegistrationTokens } from '../nodes/local/registration-tokens.ts'
import { ReportedCatalog, Reporter } from '../client/link/reporter.ts'
import { clientDirectory } from '../config/own-data.ts'
import { ConfiguredServices } from '../nodes/local/configured-services.ts'
import { continueMaintenance } from '../nodes/local/consul-maintenance.ts'
import { LocalAgent, type LocalAgentOptions } from '../nodes/local/local-agent.ts'
import { apiPrograms } from '../nodes/local/script-proofs.ts'
import { ownNode } from './self/own-facts.ts'
import type { Store } from '../state/store/store.ts'
import { isManaged } from '../../mesh/catalog/single-host.ts'
import type { SealedStore } from '../state/store/sealed-store.ts'
import type { ClientLink } from './client-link.ts'

/** The store is in this subdirectory, because a server would mistake a store directly in the data_dir for a cluster's. */
export const storeDirectory = 'node'

interface HostOptions extends ClientLink, Pick<LocalAgentOptions, 'tables' | 'data'> {
  store: SealedStore
  acl: ClientAccess
  /** The token of a host that has joined with `isthmus up`. */
  hostToken: string | undefined
  clock: Clock
  logger: Logger
  closing: Closing
}

export async function openClientHost(options: HostOptions) {
  const { config, membership, connection, store, tables, data, acl, hostToken, clock, logger, closing } = options
  const { dataDir, nodeName, datacenter } = config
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
  // As on a server, the apps and ports of a joined host outlive the token that has set them up.
  const tokenOf = (id: string) => (hostToken && isManaged(localAgent.service(id)) ? hostToken : acl.registrationToken(tokens.of(id)))
  const current = () => ({
    ...setOf(localAgent, tables.node(nodeName).value ?? node, tokenOf),
    checkTokens: acl.checkTokens(files.checks),
  })
  reporter = closing.keep(new Reporter({ link: connection, epoch: await nextEpoch(store, clock), current, clock, logger }))
  return { node, tokens, catalog, localAgent, files, reporter }
}

/**
 * Builds the report of this node's services and checks for a server. It omits the node's liveness check, which the server maintains itself.
 */
function setOf(agent: LocalAgent, node: Node, tokenOf: (serviceId: string) => string): Omit<NodeSet, 'epoch' | 'sequence'> {
  const services = [...agent.services().values()].map(service => ({ service, token: tokenOf(service.id) }))
  return { node, services, checks: [...agent.checks().values()] }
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
