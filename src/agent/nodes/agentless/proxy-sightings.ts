/**
 * Exchanges the liveness of agentless proxies between the servers of a cluster. Behind a load balancer, a proxy's snapshot stream and its
 * reports may reach different servers, and only one server decides whether it is alive. Each server publishes its updates in one small
 * record of the store. It writes that record only when it hears from a proxy that another server is responsible for, and when a stream
 * ends.
 */
import * as z from 'zod'
import type { Clock, Timer } from '../../../lib/clock.ts'
import { messageOf } from '../../../lib/errors.ts'
import type { Logger } from '../../../lib/log.ts'
import { keys } from '../../state/catalog/keys.ts'
import type { LivenessUpdate, SharedProxies } from './proxy-nodes.ts'
import type { Change } from '../../state/catalog/records.ts'
import type { PrivateTable } from '../../state/catalog/tables/tables.ts'
import { endLease } from '../../state/store/end-lease.ts'
import type { Lease, Store } from '../../state/store/store.ts'
import type { Servers } from '../servers/servers.ts'

/** Ids of processes; outside the default partition as `PARTITION/ID`. */
const News = z.object({ heard: z.array(z.string()), left: z.array(z.string()) })

export class SightingsTable implements PrivateTable {
  readonly prefix = keys.proxySightings('')
  /** Called with each update that any server writes, including this one. */
  listener: ((server: string, news: LivenessUpdate) => void) | undefined

  apply({ path, value }: Change): void {
    const news = News.safeParse(value)
    if (news.success) this.listener?.(path[0]!, news.data)
  }

  clear(): void {}
}

export interface ProxySightingsOptions {
  servers: Pick<Servers, 'own' | 'isAlive' | 'isLeading'>
  table: SightingsTable
  store: Store
  clock: Clock
  logger: Logger
}

const delayMs = { soon: 50, later: 5000 } as const
/** The record has a lease, so that it expires when there are no more updates. */
const leaseMs = 60_000

export class ProxySightings implements SharedProxies {
  readonly #options: ProxySightingsOptions
  readonly #heard = new Set<string>()
  readonly #left = new Set<string>()
  readonly #listeners = new Set<(news: LivenessUpdate) => void>()
  #timer: Timer | undefined
  #dueMs = Number.POSITIVE_INFINITY
  #lease: Lease | undefined
  #writing: Promise<void> = Promise.resolve()
  #closed = false

  constructor(options: ProxySightingsOptions) {
    this.#options = options
    options.table.listener = (server, news) => {
      if (server !== this.ownId) for (const listener of this.#listeners) listener(news)
    }
  }

  get ownId(): string {
    return this.#options.servers.own.id
  }

  isAlive(server: string): boolean {
    return this.#options.servers.isAlive(server)
  }

  /** A server is responsible for the nodes that were registered there. The leader also takes over the nodes of stopped servers. */
  judges(server: string): boolean {
    const { servers } = this.#options
    return server === servers.own.id || (servers.isLeading && !servers.isAlive(server))
  }

  tell({ heard = [], left = [] }: Partial<LivenessUpdate>, when: 'soon' | 'later'): void {
    for (const id of heard) this.#heard.add(id)
    for (const id of left) this.#left.add(id)
    const { clock } = this.#options
    const dueMs = clock.monotonicMs() + delayMs[when]
    if (dueMs >= this.#dueMs || this.#closed) return
    this.#dueMs = dueMs
    this.#timer?.cancel()
    this.#timer = clock.after(delayMs[when], () => {
      this.#dueMs = Number.POSITIVE_INFINITY
      this.#writing = this.#writing.then(() => this.#write())
    })
  }

  /** Each partition has a listener, and picks the ids of its own proxies. */
  onNews(listener: (news: LivenessUpdate) => void): { close(): void } {
    this.#listeners.add(listener)
    return { close: () => void this.#listeners.delete(listener) }
  }

  async close(): Promise<void> {
    this.#closed = true
    this.#timer?.cancel()
    await endLease(this.#writing, () => this.#lease)
  }

  async #write(): Promise<void> {
    const { store, logger } = this.#options
    const news = { heard: [...this.#heard], left: [...this.#left] }
    this.#heard.clear()
    this.#left.clear()
    try {
      if (!(await this.#lease?.renew())) this.#lease = await store.lease(leaseMs)
      const value = Buffer.from(JSON.stringify(news))
      await store.txn({ ops: [{ op: 'put', key: keys.proxySightings(this.ownId), value, lease: this.#lease!.id }] })
    } catch (error) {
      logger.warn({ error: messageOf(error) }, 'failed to send proxy liveness to the other servers; they may mark some proxies as lost')
    }
  }
}
