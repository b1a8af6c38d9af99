/**
 * The names that a sidecar subscribes to at its agent. Refused names stay subscribed, too, so that repeated calls fail without a request
 * and succeed as soon as the service appears. At the limit, the least recently used names are dropped.
 */
import { TokenBucket } from '../../lib/time/token-bucket.ts'
import { outsideMesh, type NameResource } from '../../mesh/snapshot/snapshot.ts'
import { withinNameLimits } from '../../wire/snapshots/name-subscriptions.ts'

const maxRefused = 64
/** Rate limit for subscription requests whose new names are all refused. Names that are used during the wait share the next request. */
const futileRequests = { burst: 50, perSecond: 10 }

export class Subscriptions {
  /** Names that are sent with every request. */
  readonly pinned: string[] = []
  readonly #lastUse = new Map<string, number>()
  readonly #futile = new TokenBucket(futileRequests.burst, futileRequests.perSecond)
  /** The names that were new in the last request. */
  #fresh: readonly string[] = []
  #uses = 0

  /** Records a use of the name. Returns true if the name is new. */
  use(name: string): boolean {
    const { size } = this.#lastUse
    return this.#lastUse.set(name, ++this.#uses).size > size
  }

  /** The time until the next request may be sent. */
  waitMs(): number {
    return this.#futile.waitMs(performance.now())
  }

  /** Returns the names for the next snapshot request. They include `known`, the names of the current plan, which may come from a cache. */
  next(known: ReadonlyMap<string, NameResource> = new Map()): string[] {
    const recent = [...this.#lastUse].sort((a, b) => b[1] - a[1]).map(([name]) => name)
    const all = [...new Set([...recent, ...known.keys()])]
    const fresh = all.filter(name => !known.has(name))
    const isOutside = (name: string) => known.get(name)?.refusal?.reason === outsideMesh
    const wasRefused = (name: string) => known.get(name)?.refusal !== undefined && !isOutside(name)
    if (this.#fresh.length > 0 && this.#fresh.every(wasRefused)) this.#futile.charge(performance.now())
    this.#fresh = fresh
    // A burst of wrong names must not displace the upstreams that are in use.
    const kept = withinNameLimits([
      ...this.pinned,
      ...fresh.slice(0, maxRefused),
      ...all.filter(name => known.has(name) && !known.get(name)!.refusal),
      ...fresh,
      ...recent.filter(wasRefused).slice(0, maxRefused),
      // Keep the addresses that the agent has reported as outside the mesh. Calls to them are forwarded only with that answer, which cannot
      // be requested again during a control-plane outage.
      ...all.filter(isOutside),
    ])
    const isKept = new Set(kept)
    for (const name of recent) if (!isKept.has(name)) this.#lastUse.delete(name)
    return kept
  }
}
