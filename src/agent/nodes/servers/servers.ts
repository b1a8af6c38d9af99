/** The servers of this cluster, and which of them is the leader. A server with its own store is alone, and always leads. */
import type { Reading } from '../../state/catalog/tables/topics.ts'
import type { Store, StoreMember } from '../../state/store/store.ts'
import { sharedLeaseMs, type LeaderElection } from '../../state/store/leader-election.ts'
import type { ElectionTable, ServerRecord, ServerTable } from './server-table.ts'

export type { StoreMember } from '../../state/store/store.ts'

export interface ServersOptions {
  /** True if no other server shares the store. */
  isAlone: boolean
  /** Returns this server's current record. */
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

  /** The leader; undefined during an election. */
  get leader(): ServerRecord | undefined {
    if (this.isLeading) return this.own
    const { leader } = this.#options.election
    return leader === undefined ? undefined : this.#options.table.get(leader)
  }

  /** Returns the live servers, including this one, sorted by node name. */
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

  /** Milliseconds since this server last confirmed that it has seen all writes; see `Store.lagMs`. */
  get lagMs(): number {
    return this.#options.store.lagMs
  }

  /** See `Store.problem`. */
  get storeProblem(): string | undefined {
    return this.#options.store.problem
  }

  /**
   * Transfers the leadership to another server, which takes over within a second. If that server has stopped, the others elect a leader
   * once the lease expires. Returns false if this server is not the leader.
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

  /** True for this server, and for another server whose leased record exists. */
  isAlive(id: string): boolean {
    return id === this.own.id || (!this.isAlone && this.#options.table.get(id) !== undefined)
  }
}
