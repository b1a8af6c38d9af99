/**
 * Keeps reads consistent when several servers share a store. Unless the client accepts stale data, a read sees every write that any server
 * acknowledged before it. While this server is cut off from the store, such reads fail, and so do blocking queries that are already
 * waiting.
 */
import { MeshError } from '../../../lib/errors.ts'
import { isPause } from '../../../lib/time/process-pause.ts'
import { cutOffMs } from '../../state/catalog/tables/table-feed.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import type { Servers } from '../../nodes/servers/servers.ts'
import { noLeader } from './other-servers.ts'
import type { Reply } from './reply.ts'
import type { ReadOptions } from './request.ts'
import type { RouteInfo } from './route.ts'

const beatMs = 1000
/** Lag up to this value is normal, because an idle server polls the store only once a second. */
const usualLagMs = 2000

export class Freshness {
  readonly #tables: Pick<Tables, 'catchUp' | 'lagMs'>
  readonly #servers: Servers
  /** Callbacks that fail the requests which wait for the store or for a change in it. */
  readonly #waiting = new Set<(error: MeshError) => void>()
  readonly #timer: NodeJS.Timeout
  /** When this process was last seen to run, and when it began to run again after a pause; in monotonic ms. */
  #ranAtMs = performance.now()
  #wokeAtMs = Number.NEGATIVE_INFINITY

  constructor({ tables, servers }: { tables: Pick<Tables, 'catchUp' | 'lagMs'>; servers: Servers }) {
    this.#tables = tables
    this.#servers = servers
    this.#timer = setInterval(() => {
      if (!this.#isCutOff) return
      for (const end of this.#waiting) end(this.#cutOff())
    }, beatMs).unref()
  }

  close(): void {
    clearInterval(this.#timer)
  }

  /**
   * Waits until this server has caught up with the store. Call it before authorizing the request, whose token may be new. Throws `noLeader`
   * while the store does not answer.
   */
  async before(route: RouteInfo, read: ReadOptions): Promise<void> {
    if (!this.#needsAll(route, read)) return
    if (this.#isCutOff) throw this.#cutOff()
    const caughtUp = this.#tables.catchUp()
    if (!caughtUp) return
    await new Promise<void>((resolve, reject) => {
      this.#waiting.add(reject)
      caughtUp.finally(() => this.#waiting.delete(reject)).then(resolve, error => reject(noLeader(error)))
    })
  }

  /** Aborts `wait` with `noLeader` as soon as this server is cut off from the store, if the request needs up-to-date data. */
  watch(route: RouteInfo, read: ReadOptions, wait: { abort(reason: unknown): void }): { close(): void } {
    const end = (error: MeshError) => wait.abort(error)
    if (route.method === 'GET' && this.#needsAll(route, read)) this.#waiting.add(end)
    return { close: () => void this.#waiting.delete(end) }
  }

  /** Adds the headers that tell the client how stale the data may be. */
  dated(reply: Reply, { maxAgeMs, cached }: ReadOptions): Reply {
    if (maxAgeMs === 0 || reply.headers['X-Consul-Lastcontact'] === undefined) return reply
    const lagMs = Math.round(this.#tables.lagMs)
    const headers: Record<string, string> = { ...reply.headers, 'X-Consul-Lastcontact': String(lagMs) }
    if (this.#isCutOff || !this.#servers.leader) headers['X-Consul-Knownleader'] = 'false'
    if (cached && lagMs > usualLagMs) headers['Age'] = String(Math.floor(lagMs / 1000))
    return { ...reply, headers }
  }

  /** Turns a store outage into Consul's "No cluster leader" error, because clients retry after status 500 but not after 503. */
  explained(error: unknown): unknown {
    const isAway = error instanceof MeshError && error.code === 'unavailable' && this.#tables.lagMs > usualLagMs
    return isAway ? noLeader(error) : error
  }

  #cutOff(): MeshError {
    return noLeader(this.#servers.storeProblem ?? `the store has not answered this server for ${Math.round(this.#tables.lagMs / 1000)} s`)
  }

  /**
   * Whether the store has been silent for `cutOffMs`. The timeout restarts after a pause of this process, such as a suspended host, because
   * nothing queried the store meanwhile.
   */
  get #isCutOff(): boolean {
    const nowMs = performance.now()
    if (isPause(nowMs - this.#ranAtMs - beatMs)) this.#wokeAtMs = nowMs
    this.#ranAtMs = nowMs
    return this.#tables.lagMs >= cutOffMs && nowMs - this.#wokeAtMs >= cutOffMs
  }

  #needsAll({ method, agentLocal, atLeader, mayLag }: RouteInfo, { maxAgeMs }: ReadOptions): boolean {
    if (agentLocal || mayLag || (atLeader && !this.#servers.isLeading)) return false
    return method !== 'GET' || maxAgeMs === 0 || this.#tables.lagMs > maxAgeMs
  }
}
