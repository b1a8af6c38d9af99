/** This server among those of its cluster: which there are, and which of them leads. A server with a store of its own is alone, and leads. */
import type { Reading } from '../catalog/topics.ts'
import type { Store, StoreMember } from '../store/store.ts'
import { sharedLeaseMs, type LeaderElection } from '../store/leader-election.ts'
import type { ElectionTable, ServerRecord, ServerTable } from './server-table.ts'

export type { StoreMember } from '../store/store.ts'

export interface ServersOptions {
  /** The store belongs to this server. */
  isAlone: boolean
  /** What this server says of itself now. */
  own: () => ServerRecord
  table: ServerTable
  election: ElectionTable
  leadership: Pick<LeaderElection, 'fence' | 'wasLost'>
  store: Pick<Store, 'lease' | 'txn' | 'members' | 'lagMs' | 'problem'>
}

export class Servers {
  readonly #options: ServersOptions

  constructor(options: ServersOptions) {
    this.#options = options
  }

  get isAlone(): boolean {
    return this.#options.isAlone
  }

  get own(): ServerRecord {
    return this.#options.own()
  }

  /** True while this server leads, as far as it knows; the leader's writes are refused once another one does. */
  get isLeading(): boolean {
    return this.#options.leadership.fence !== undefined
  }

  /** The server that leads; undefined during an election. */
  get leader(): ServerRecord | undefined {
    if (this.isLeading) return this.own
    const { leader } = this.#options.election
    return leader === undefined ? undefined : this.#options.table.get(leader)
  }

  /** Those that live, by the name of their node, this one included. */
  list(): Reading<ServerRecord[]> {
    const { isAlone, table } = this.#options
    const reading = table.list()
    const others = isAlone ? [] : reading.value.filter(({ id }) => id !== this.own.id)
    return { ...reading, value: [this.own, ...others].sort((a, b) => (a.node < b.node ? -1 : 1)) }
  }

  /** Names of the servers that cannot read this data format. */
  olderThan(format: number): string[] {
    return this.list().value.flatMap(({ node, dataFormat }) => (dataFormat < format ? node : []))
  }

  /** The members of the store, if it has any; see `Store.members`. */
  storeMembers(): Promise<StoreMember[]> | undefined {
    return this.#options.store.members?.()
  }

  /** Milliseconds since this server was last certain to know everything; see `Store.lagMs`. */
  get lagMs(): number {
    return this.#options.store.lagMs
  }

  /** See `Store.problem`. */
  get storeProblem(): string | undefined {
    return this.#options.store.problem
  }

  /**
   * Leaves the lead to another server, which takes it within a second. If that one has ended, the others elect one after the lease. Returns false if this server
   * does not lead.
   */
  async handOver(to: string): Promise<boolean> {
    const { store, leadership } = this.#options
    const { fence } = leadership
    if (!fence) return false
    const lease = await store.lease(sharedLeaseMs)
    const value = Buffer.from(JSON.stringify({ server: to }))
    const { ok } = await store.txn({ compare: [fence], ops: [{ op: 'put', key: fence.key, value, lease: lease.id }] })
    await leadership.wasLost(fence)
    return ok
  }

  /** True for a server that has a record now. */
  isAlive(id: string): boolean {
    return id === this.own.id || (!this.isAlone && this.#options.table.get(id) !== undefined)
  }
}
