/** Wires a client agent's membership of its cluster, and its connection to a server. */
import { join } from 'node:path'
import type { Clock } from '../../lib/clock.ts'
import { ClusterClock } from '../../lib/time/cluster-clock.ts'
import type { Closing } from '../../lib/closing.ts'
import type { Logger } from '../../lib/log.ts'
import type { Registry } from '../../lib/metrics.ts'
import { Connection } from '../client/link/connection.ts'
import { partitionOfNode } from '../client/link/identity.ts'
import { measureLink } from '../client/link/metrics.ts'
import { Membership } from '../client/link/membership.ts'
import { checkPartitions } from '../config/definitions.ts'
import type { JoinSettings } from '../config/join-settings.ts'
import type { AgentConfig } from '../config/load.ts'
import { mistakenFile, withMistakenToken } from '../config/mistaken-token.ts'
import { clientDirectory, hasJoined } from '../config/own-data.ts'
import { serveClientMetrics } from './telemetry/host-metrics.ts'
import { ClockFile } from '../client/clock-file.ts'

interface LinkOptions {
  /** The ID of this node. */
  id: string
  /** Whether relayed requests are in flight. */
  isBusy: () => boolean
  /** Aborts the attempts to join. */
  signal: AbortSignal | undefined
  metrics: Registry
  clock: Clock
  logger: Logger
  closing: Closing
}

export interface ClientLink {
  /** The agent's configuration, with the datacenter that it has joined. */
  config: AgentConfig
  partition: string
  membership: Membership
  connection: Connection
  clusterClock: ClusterClock
  /** Seals the caches on disk. */
  secret: string
}

/** Joins the cluster unless this node is a member already. The caller must open the connection. */
export async function openLink(given: AgentConfig, settings: JoinSettings, options: LinkOptions): Promise<ClientLink> {
  const { id, isBusy, metrics, clock, logger, closing } = options
  const { dataDir, nodeName } = given
  // The join settings at startup. A reload replaces them, including the server addresses.
  const joinConfig = { ...settings, trustsAnyone: given.allowUnauthenticatedClients }
  const mistaken = hasJoined(dataDir) ? undefined : mistakenFile(settings)
  if (mistaken !== undefined) logger.warn(mistaken)
  const membership = closing.keep(
    await Membership.open({
      applicant: {
        node: nodeName,
        datacenter: settings.datacenter,
        partition: settings.partition,
        nodeId: id,
        domain: given.domain.replace(/\.$/, ''),
      },
      joinConfig,
      directory: dataDir && join(dataDir, clientDirectory),
      ...settings,
      signal: options.signal,
      clock,
      logger,
    }).catch((error: unknown) => {
      throw withMistakenToken(error, settings)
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
      isBusy,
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
  return { config, partition, membership, connection, clusterClock, secret: membership.identity.privateKeyPem }
}
