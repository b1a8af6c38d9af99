/**
 * Reads from a store that several servers share. Unless the client takes older data, a read sees every write that any server acknowledged before it. While this
 * server is cut off from the store, such reads fail, and those that wait for a change end.
 */
import { MeshError } from '../../lib/errors.ts'
import { isPause } from '../../lib/time/process-pause.ts'
import { cutOffMs } from '../catalog/table-feed.ts'
import type { Tables } from '../catalog/tables.ts'
import type { Servers } from '../servers/servers.ts'
import { noLeader } from './other-servers.ts'
import type { Reply } from './reply.ts'
import type { ReadOptions } from './request.ts'
import type { Route } from './route.ts'

const beatMs = 1000
/** The store is asked every second, if nothing else asks it. */
const usualLagMs = 2000

export class Freshness {
  readonly #tables: Pick<Tables, 'catchUp' | 'lagMs'>
  readonly #servers: Servers
  /** Ends what waits for the store, or for a change in it. */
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

  /** Call it before the request is judged: its token may be new. Throws `noLeader` while the store does not answer. */
  async before(route: Route, read: ReadOptions): Promise<void> {
    if (!this.#needsAll(route, read)) return
    if (this.#isCutOff) throw this.#cutOff()
    const caughtUp = this.#tables.catchUp()
    if (!caughtUp) return
    await new Promise<void>((resolve, reject) => {
      this.#waiting.add(reject)
      caughtUp.finally(() => this.#waiting.delete(reject)).then(resolve, error => reject(noLeader(error)))
    })
  }

  /** Aborts `wait` with `noLeader` as soon as this server is cut off, if the request needs all data. */
  watch(route: Route, read: ReadOptions, wait: { abort(reason: unknown): void }): { close(): void } {
    const end = (error: MeshError) => wait.abort(error)
    if (route.method === 'GET' && this.#needsAll(route, read)) this.#waiting.add(end)
    return { close: () => void this.#waiting.delete(end) }
  }

  /** Says how old the data may be. */
  dated(reply: Reply, { maxAgeMs, cached }: ReadOptions): Reply {
    if (maxAgeMs === 0 || reply.headers['X-Consul-Lastcontact'] === undefined) return reply
    const lagMs = Math.round(this.#tables.lagMs)
    const headers: Record<string, string> = { ...reply.headers, 'X-Consul-Lastcontact': String(lagMs) }
    if (this.#isCutOff || !this.#servers.leader) headers['X-Consul-Knownleader'] = 'false'
    if (cached && lagMs > usualLagMs) headers['Age'] = String(Math.floor(lagMs / 1000))
    return { ...reply, headers }
  }

  /** An error of the store, as clients of several servers know it: they repeat a request after status 500, and not after 503. */
  explained(error: unknown): unknown {
    const isAway = error instanceof MeshError && error.code === 'unavailable' && this.#tables.lagMs > usualLagMs
    return isAway ? noLeader(error) : error
  }

  #cutOff(): MeshError {
    return noLeader(this.#servers.storeProblem ?? `the store has not answered this server for ${Math.round(this.#tables.lagMs / 1000)} s`)
  }

  /** After a pause of this process, such as the sleep of its host, the store has its time anew: nobody had asked it. */
  get #isCutOff(): boolean {
    const nowMs = performance.now()
    if (isPause(nowMs - this.#ranAtMs - beatMs)) this.#wokeAtMs = nowMs
    this.#ranAtMs = nowMs
    return this.#tables.lagMs >= cutOffMs && nowMs - this.#wokeAtMs >= cutOffMs
  }

  #needsAll({ method, agentLocal, atLeader, mayLag }: Route, { maxAgeMs }: ReadOptions): boolean {
    if (agentLocal || mayLag || (atLeader && !this.#servers.isLeading)) return false
    return method !== 'GET' || maxAgeMs === 0 || this.#tables.lagMs > maxAgeMs
  }
}
