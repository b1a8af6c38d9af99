/**
 * Opens the listener for client agents (the node port), which all partitions share, and routes each agent to its partition. The port is
 * opened on demand: if `ports.server` or `encrypt` is set, if nodes have joined, with the first join token, and always if there may be
 * other servers.
 */
import type { Duplex } from 'node:stream'
import { MeshError, messageOf } from '../../../lib/errors.ts'
import type { Origin } from '../../../lib/net/origin.ts'
import { readGeneration } from '../../state/catalog/generation.ts'
import { actingAs } from '../../lib/actor.ts'
import { Admission, type PartitionMembers } from './admission.ts'
import type { NodeAccessOptions } from './node-access.ts'
import type { NodeHandlers } from './node-callers.ts'
import { startNodePort, type NodePort } from './node-port.ts'

export type ServedPartition = PartitionMembers & NodeHandlers

export class NodeListener {
  readonly #options: NodeAccessOptions
  readonly #own: ServedPartition
  readonly #admission: Admission
  /** The served partitions by name, except the default one. */
  readonly #partitions = new Map<string, ServedPartition>()
  /** Serves the HTTP API; set once it runs. */
  #serve: ((tunnel: Duplex, origin: Origin) => void) | undefined
  #opening: Promise<NodePort> | undefined
  #port: NodePort | undefined
  #generation = 0

  /** `own` is the default partition. */
  constructor(options: NodeAccessOptions, own: ServedPartition) {
    this.#options = options
    this.#own = own
    this.#admission = new Admission({
      ...options,
      ...own,
      partition: name => this.#partitions.get(name),
      encryptKey: () => options.nodePort?.encryptKey,
      allowsAnyone: () => options.allowsAnyone,
    })
  }

  /** The node port; undefined until it is open. */
  get port(): NodePort | undefined {
    return this.#port
  }

  add(name: string, partition: ServedPartition): void {
    this.#partitions.set(name, partition)
  }

  /** Stops serving a partition, and closes the connections of its agents. */
  remove(name: string, partition: ServedPartition): void {
    if (this.#partitions.get(name) === partition) this.#partitions.delete(name)
    this.#port?.dismiss(partition, this.#absence(name).message)
  }

  start(serve: (tunnel: Duplex, origin: Origin) => void): Promise<void> {
    this.#serve = serve
    return this.openIfNeeded()
  }

  /**
   * Opens the port if one of these partitions needs it now. For a single server, a failure is fatal only if the configuration sets the
   * port.
   */
  async openIfNeeded(partitions = [this.#own, ...this.#partitions.values()]): Promise<void> {
    const { nodePort, hasOtherServers, logger } = this.#options
    if (!this.#serve || this.#port) return
    if (hasOtherServers) return this.open()
    const isAsked = nodePort?.isExplicit === true
    if (!nodePort || !(isAsked || nodePort.encryptKey || (await this.#expectsAgents(partitions)))) return
    try {
      await this.open()
    } catch (error) {
      if (isAsked) throw error
      logger.error({ error: messageOf(error) }, 'agents of other hosts cannot connect')
    }
  }

  /** Opens the port, unless it is open. */
  async open(): Promise<void> {
    const { nodePort } = this.#options
    if (!nodePort) {
      throw new MeshError(
        'unsupported',
        `this server accepts no ${this.#options.hasOtherServers ? 'other servers' : 'agents of other hosts'}: ports.server is negative; set it to a port, such as 8300`,
      )
    }
    this.#opening ??= this.#start(nodePort)
    try {
      this.#port = await this.#opening
    } catch (error) {
      this.#opening = undefined
      throw error
    }
  }

  async close(): Promise<void> {
    this.#serve = undefined
    const port = await this.#opening?.catch(() => undefined)
    await port?.close()
  }

  async #start({ host, port }: { host: string; port: number }): Promise<NodePort> {
    const { hasOtherServers, logger } = this.#options
    await this.#readGeneration()
    const admission = this.#admission
    const opened = await startNodePort({
      ...this.#options,
      ...this.#own,
      host,
      port,
      partition: name => this.#partitions.get(name) ?? this.#absence(name),
      join: (request, channel) =>
        actingAs({ operation: 'join', from: channel.address, request: 'join' }, () => admission.join(request, channel)),
      prove: channel => admission.prove(channel),
      renew: (request, from) => admission.renew(request, from),
      generation: () => this.#readGeneration(),
      serve: (tunnel, from) => {
        if (this.#serve) this.#serve(tunnel, from)
        else tunnel.destroy()
      },
      takesServers: hasOtherServers,
    })
    logger.info({ host, port: opened.port }, 'agents of other hosts can connect')
    await this.#options.opened?.(opened.port)
    return opened
  }

  /** The error for the nodes of a partition that is not served. Only agents with a certificate of that partition see it. */
  #absence(name: string): MeshError {
    const record = this.#options.tables.partitionRecord(name).value
    return record && !record.deletedAt
      ? new MeshError('unavailable', `this server does not serve the partition ${name} now: it is starting or stopping`)
      : new MeshError('unauthorized', `the partition ${name} of this node was deleted; stop this agent, or let it join another partition`)
  }

  /**
   * Reads the cluster's generation, which rises when a restored server takes over. While the store is unavailable, returns the last known
   * value.
   */
  async #readGeneration(): Promise<number> {
    const { store, isCutOff } = this.#options
    if (isCutOff?.() !== true) this.#generation = await readGeneration(store).catch(() => this.#generation)
    return this.#generation
  }

  async #expectsAgents(partitions: readonly ServedPartition[]): Promise<boolean> {
    if (partitions.some(({ members }) => members.list().value.length + members.absentNodes().length > 0)) return true
    const lists = await Promise.all(partitions.map(({ tokens }) => tokens.list()))
    return lists.flat().some(each => each.expiresAt > this.#options.clock.nowMs())
  }
}
