/**
 * Keeps the components of each admin partition open for as long as it exists, starts their duties while this server is the leader, and
 * completes deletions. The default partition is the agent itself.
 */
import type { Clock, Timer } from '../../../lib/clock.ts'
import { Closing } from '../../../lib/closing.ts'
import { messageOf } from '../../../lib/errors.ts'
import type { Logger } from '../../../lib/log.ts'
import { defaultPartition } from '../../../mesh/names/partition-name.ts'
import { actingAs } from '../../lib/actor.ts'
import { removePartitionAccess } from '../../mesh/sharing/partition-access.ts'
import type { PartitionRecords } from '../../state/catalog/partition-records.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import { partitionsTopic } from '../../state/catalog/tables/topics.ts'
import type { PartitionList, PartitionParts } from '../../apis/http/parts.ts'
import type { WiredPartition } from './partition-parts.ts'
import type { Duty } from '../../nodes/servers/duties.ts'
import type { Term } from '../../state/store/leader-election.ts'

export interface PartitionsOptions {
  records: PartitionRecords
  /** The tables of the default partition. */
  tables: Tables
  clock: Clock
  logger: Logger
}

interface Open {
  wired: WiredPartition
  closing: Closing
  /** A promise chain that serializes starting and stopping the partition's duties, and completing its deletion. */
  work: Promise<void>
  retry?: Timer
  isDeleting?: boolean
}

const retryMs = 1000
/** How long a deletion waits to notify the partition's peers. A peer that is not reached learns of the deletion when it dials again. */
const farewellMs = 10_000

export class Partitions implements PartitionList, Duty {
  readonly records: PartitionRecords
  readonly #options: PartitionsOptions
  readonly #open = new Map<string, Open>()
  readonly #closing = new Set<Promise<void>>()
  #cluster: { parts: PartitionParts; wire: (tables: Tables, closing: Closing) => WiredPartition } | undefined
  #subscription: { close(): void } | undefined
  #term: Term | undefined

  constructor(options: PartitionsOptions) {
    this.#options = options
    this.records = options.records
  }

  /** Opens the partitions that exist, and from now on each new one. */
  open(parts: PartitionParts, wire: (tables: Tables, closing: Closing) => WiredPartition): void {
    this.#cluster = { parts, wire }
    this.#subscription = this.#options.tables.subscribe(
      () => [partitionsTopic],
      () => this.#follow(),
    )
    this.#follow()
  }

  get isEmpty(): boolean {
    return !this.#options.tables.hasPartitions
  }

  get(name: string): PartitionParts | undefined {
    return name === defaultPartition ? this.#cluster?.parts : this.wired(name)?.parts
  }

  /** Returns a non-default partition, and opens it on first use. Undefined if it does not exist. */
  wired(name: string): WiredPartition | undefined {
    const { tables: all } = this.#options
    const tables = all.partitionRecord(name).value && all.partition(name)
    let found = this.#open.get(name)
    if (found && found.wired.parts.tables !== tables) {
      this.#close(name, found)
      found = undefined
    }
    if (found || !tables || !this.#cluster) return found?.wired
    const closing = new Closing()
    found = { wired: this.#cluster.wire(tables, closing), closing, work: Promise.resolve() }
    this.#open.set(name, found)
    if (this.#term) found.work = this.#start(found, this.#term)
    return found.wired
  }

  *all(): Iterable<WiredPartition> {
    for (const { wired } of this.#open.values()) yield wired
  }

  /** Starts the duties of all partitions. A failure in one partition does not affect the others. */
  async start(term: Term): Promise<void> {
    this.#term = term
    for (const each of this.#open.values()) each.work = each.work.then(() => this.#start(each, term))
    await this.#settled()
    this.#follow()
  }

  async stop(): Promise<void> {
    this.#term = undefined
    for (const each of this.#open.values()) each.work = each.work.then(() => this.#stop(each))
    await this.#settled()
  }

  /** Restarts the duties of all partitions. A single server calls this after a restore. */
  async restart(): Promise<void> {
    const term = this.#term
    await this.stop()
    this.#follow()
    if (term) await this.start(term)
  }

  async close(): Promise<void> {
    this.#subscription?.close()
    this.#cluster = this.#term = undefined
    for (const [name, each] of this.#open) this.#close(name, each)
    await Promise.all(this.#closing)
  }

  async #settled(): Promise<void> {
    await Promise.all([...this.#open.values()].map(({ work }) => work))
  }

  #follow(): void {
    const listed = this.#options.tables.partitions().value
    for (const name of new Set([...this.#open.keys(), ...listed.map(each => each.name)])) this.wired(name)
    const term = this.#term
    for (const { name, deletedAt } of listed) {
      const found = this.#open.get(name)
      if (!term || !deletedAt || !found || found.isDeleting) continue
      found.isDeleting = true
      void found.work.then(() => this.#delete(name, found, term))
    }
  }

  async #start(found: Open, term: Term): Promise<void> {
    const { wired } = found
    if (term !== this.#term) return
    const results = await Promise.allSettled(wired.duties.map(duty => duty.start(wired.termOf(term))))
    const failure = results.find(each => each.status === 'rejected')
    if (!failure || term !== this.#term) return
    wired.logger.error({ error: messageOf(failure.reason) }, 'failed to start the leader tasks of a partition; retrying')
    await this.#stop(found)
    found.retry = this.#options.clock.after(retryMs, () => (found.work = found.work.then(() => this.#start(found, term))))
  }

  async #stop({ wired, retry }: Open): Promise<void> {
    retry?.cancel()
    for (const duty of wired.duties.toReversed()) await duty.stop()
  }

  async #delete(name: string, found: Open, term: Term): Promise<void> {
    const { ca, peerings, tables } = found.wired.parts
    const { clock } = this.#options
    try {
      if (found.wired.parts.config.peeringEnabled) {
        await Promise.all(tables.peerings().value.map(peering => peerings.delete(peering.name)))
        const endMs = performance.now() + farewellMs
        for (let left = tables.peerings(); left.value.length > 0; left = tables.peerings()) {
          if (!(await tables.waitFor(left.topics, left.index, endMs - performance.now()))) break
        }
      }
      await ca.revoke(name)
      for (const other of this.records.list().value) {
        const parts = other.deletedAt ? undefined : this.get(other.name)
        if (parts) await actingAs({ operation: 'partition delete' }, () => removePartitionAccess(name, parts))
      }
      await this.records.remove(name, term.store)
      found.wired.logger.info('partition deleted')
    } catch (error) {
      if (!this.#cluster) return
      found.wired.logger.warn({ error: messageOf(error) }, 'deleting a partition failed; trying again')
      found.retry = clock.after(retryMs, () => this.#follow())
    } finally {
      found.isDeleting = false
    }
  }

  #close(name: string, found: Open): void {
    this.#open.delete(name)
    const closed = found.work
      .then(() => this.#stop(found))
      .then(() => found.closing.close())
      .catch((error: unknown) => found.wired.logger.error({ error: messageOf(error) }, 'closing a partition failed'))
      .finally(() => this.#closing.delete(closed))
    this.#closing.add(closed)
  }
}
