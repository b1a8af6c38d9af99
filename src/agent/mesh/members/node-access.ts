/**
 * Serves the client agents of one partition; the default partition also serves the other servers of the cluster. All partitions share one
 * port.
 */
import type { Duplex } from 'node:stream'
import { hostPort } from '../../../lib/net/address.ts'
import type { Clock } from '../../../lib/clock.ts'
import type { Logger } from '../../../lib/log.ts'
import type { Registry } from '../../../lib/metrics.ts'
import type { Origin } from '../../../lib/net/origin.ts'
import { defaultPartition } from '../../../mesh/names/partition-name.ts'
import type { CertificateAuthority } from '../../identity/ca/authority.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import type { Store } from '../../state/store/store.ts'
import { JoinTokens } from './join-tokens.ts'
import type { MemberTable } from './members.ts'
import type { NodeHandlers } from './node-callers.ts'
import { NodeListener, type ServedPartition } from './node-listener.ts'
import type { NodePortOptions } from './node-port.ts'
import type { ProofsOptions } from './proofs.ts'
import { ReturningNodes } from './returning-nodes.ts'

/** The options that differ between partitions. */
export interface PartitionAccessOptions extends Pick<NodeHandlers, 'calls' | 'connected' | 'otherAgentOf' | 'noteClock' | 'noteReplaced'> {
  store: Store
  tables: Tables
  members: MemberTable
  resolver: ProofsOptions['resolver']
  logger: Logger
}

export interface NodeAccessOptions extends PartitionAccessOptions, Pick<NodePortOptions, 'serverAddresses' | 'shouldMove' | 'serverCalls'> {
  datacenter: string
  /** Undefined if this server accepts no client agents. `isExplicit` means that the configuration sets the port, so it must be free. */
  nodePort: { host: string; port: number; isExplicit: boolean; encryptKey?: Uint8Array } | undefined
  /** Where other hosts reach this server. */
  advertiseAddr: string
  /** True while this server does not see the writes of the others. */
  isCutOff?: () => boolean
  /** True if other servers share the store. */
  hasOtherServers?: boolean
  /** Called with the port once it is open. */
  opened?: (port: number) => Promise<void>
  /** `allow_unauthenticated_clients`. */
  allowsAnyone: boolean
  /** The operator's certificate for this server. */
  ownCertificate: () => { cert: string; key: string } | undefined
  ca: CertificateAuthority
  metrics: Registry
  clock: Clock
}

export class NodeAccess {
  readonly #cluster: NodeAccessOptions
  readonly #partition: string
  readonly #served: ServedPartition
  readonly #listener: NodeListener
  readonly joinTokens: JoinTokens

  /** Creates the access of the default partition. Use `ofPartition` for the others. */
  constructor(cluster: NodeAccessOptions, other?: { options: PartitionAccessOptions; listener: NodeListener }) {
    const { datacenter, advertiseAddr, serverAddresses, ca, clock } = cluster
    const { store, tables, members, resolver, calls, connected, otherAgentOf, noteClock, noteReplaced, logger } = other?.options ?? cluster
    const partition = tables.partitionName
    this.#cluster = cluster
    this.#partition = partition
    this.joinTokens = new JoinTokens({
      store,
      clock,
      cluster: () => ({
        addresses: this.port === undefined ? [] : [...(serverAddresses?.() ?? [hostPort(advertiseAddr, this.port)])],
        datacenter,
        trustDomain: ca.trustDomain,
        roots: ca.roots().value.roots.map(root => root.rootCert),
        ...(partition !== defaultPartition && { partition }),
      }),
    })
    const returning = new ReturningNodes({ store, tables, members, clock, logger })
    this.#served = {
      store,
      tables,
      members,
      resolver,
      tokens: this.joinTokens,
      calls,
      connected,
      otherAgentOf,
      noteClock,
      noteReplaced,
      problemOf: (id, certificate) => returning.problemOf(id, certificate),
      nameOf: id => members.get(id)?.name ?? '',
    }
    this.#listener = other?.listener ?? new NodeListener(cluster, this.#served)
    other?.listener.add(partition, this.#served)
  }

  /** Serves another partition at the same port, until the result is closed. */
  ofPartition(options: PartitionAccessOptions): NodeAccess {
    return new NodeAccess(this.#cluster, { options, listener: this.#listener })
  }

  get port(): number | undefined {
    return this.#listener.port?.port
  }

  /** The settings by which this server admits agents without any token. */
  get admits(): { encryptKey: boolean; anyone: boolean } {
    const { nodePort, allowsAnyone } = this.#cluster
    return { encryptKey: nodePort?.encryptKey !== undefined, anyone: nodePort !== undefined && allowsAnyone }
  }

  start(serve: (tunnel: Duplex, origin: Origin) => void): Promise<void> {
    void this.joinTokens.recordExpiries()
    return this.#listener.start(serve)
  }

  /** Opens the port if it is needed now; a restored archive may have added nodes. The default partition checks all partitions. */
  openIfNeeded(): Promise<void> {
    void this.joinTokens.recordExpiries()
    return this.#listener.openIfNeeded(this.#partition === defaultPartition ? undefined : [this.#served])
  }

  /** Opens the port, unless it is open. */
  open(): Promise<void> {
    return this.#listener.open()
  }

  /** Closes the connections of a node that was removed. */
  disconnect(id: string): void {
    this.#listener.port?.disconnect(id, this.#partition)
  }

  /** Closes the connections of all nodes of all partitions, and refuses new ones until it is called without a reason. */
  refuse(reason: string | undefined): void {
    this.#listener.port?.refuse(reason)
  }

  /** Prepares for a burst of connections from the nodes of a server that has stopped. */
  expectRush(): void {
    this.#listener.port?.expectRush()
  }

  /** Stops serving this partition. Closing the default partition also closes the port. */
  async close(): Promise<void> {
    this.joinTokens.close()
    if (this.#partition === defaultPartition) await this.#listener.close()
    else this.#listener.remove(this.#partition, this.#served)
  }
}
