/** Turns expired intentions of a snapshot into denials, by this host's estimate of the cluster's time, so that an expiry needs no control plane. */
import { BlockCache } from '../../lib/collections/block-cache.ts'
import { changedKeys, patched } from '../../lib/collections/map-versions.ts'
import { negligibleSkewMs, type ClusterClock } from '../../lib/time/cluster-clock.ts'
import { expiryMsOf } from '../../mesh/config/intention-entry.ts'
import type { Resources } from '../../mesh/plan/plan.ts'
import type { Intentions, Resource } from '../../mesh/snapshot/snapshot.ts'
import { expiredDescription } from '../../mesh/sharing/share-state.ts'

type Source = Intentions['sources'][number]

/** The clock is polled, because timers do not follow its changes or a suspended host. */
const pollMs = 250
const expiries = new BlockCache((sources: Source[]) => sources.map(expiryMsOf).filter(Number.isFinite))

export class ExpiringIntentions {
  #timer: NodeJS.Timeout | undefined
  /** The last snapshot, and its `intentions` resources. */
  #received: Resources | undefined
  #intentions: Resources | undefined

  /** Whether the last snapshot has an intention with an expiry. */
  get hasAny(): boolean {
    return this.#timer !== undefined
  }

  /**
   * Returns the resources to compile. Calls `onOutdated` once, when they must be compiled again because an intention has expired or a clock
   * has moved. The next `apply` cancels the pending callback.
   */
  apply(received: Resources, clock: ClusterClock, onOutdated: () => void): Resources {
    this.close()
    const nowMs = clock.nowMs()
    const hostLeadMs = leadOfHost(nowMs)
    const ends: number[] = []
    const changed = new Map<string, Resource>()
    const keys = changedKeys(this.#received, received).filter(key => key.startsWith('intentions/'))
    this.#received = received
    this.#intentions = patched(this.#intentions, keys, key => received.get(key))
    for (const [key, resource] of this.#intentions) {
      if (resource.kind !== 'intentions' || !resource.value) continue
      const own = expiries.of(resource.value.sources).flat()
      ends.push(...own)
      if (own.every(endMs => endMs > nowMs && hostLeadMs === 0)) continue
      const sources = resource.value.sources.map(each => (expiryMsOf(each) > nowMs ? byHostClock(each, hostLeadMs) : denial(each)))
      const version = `${resource.version} ${sources.filter(each => each.expiresAt).length} ${hostLeadMs}`
      changed.set(key, { ...resource, version, value: { ...resource.value, sources } })
    }
    if (ends.length === 0) return received
    const lastMs = ends.reduce((last, each) => (each <= nowMs ? Math.max(last, each) : last), -Infinity)
    const nextMs = ends.reduce((next, each) => (each > nowMs ? Math.min(next, each) : next), Infinity)
    this.#timer = setInterval(() => {
      const ms = clock.nowMs()
      if (ms >= lastMs && ms < nextMs && Math.abs(leadOfHost(ms) - hostLeadMs) < negligibleSkewMs) return
      this.close()
      onOutdated()
    }, pollMs).unref()
    return patched(received, changed.keys(), key => changed.get(key))
  }

  close(): void {
    clearInterval(this.#timer)
    this.#timer = undefined
  }
}

/** How far the clock of this host is ahead of the cluster's. */
function leadOfHost(clusterMs: number): number {
  const ms = Date.now() - clusterMs
  return ms < negligibleSkewMs ? 0 : ms
}

/** Shifts an expiry from the cluster's clock to this host's, because each request also compares the expiry with the host's clock. */
function byHostClock(source: Source, hostLeadMs: number): Source {
  return source.expiresAt && hostLeadMs > 0 ? { ...source, expiresAt: new Date(expiryMsOf(source) + hostLeadMs).toISOString() } : source
}

function denial(source: Source): Source {
  const description = expiredDescription(source.expiresAt!, '')
  return {
    ...source,
    description,
    expiredAt: source.expiresAt,
    action: 'deny',
    permissions: undefined,
    withJwt: undefined,
    audit: undefined,
    expiresAt: undefined,
  }
}
