/**
 * A cache in front of the system resolver (getaddrinfo), so the hosts file, search domains and split DNS apply. While the resolver is silent or
 * failing, the last addresses are served (RFC 8767). Only NXDOMAIN, NODATA and `forget` remove them.
 */
import dns from 'node:dns'
import { isIP } from 'node:net'
import { systemClock, type Clock } from '../clock.ts'
import { RecentMap } from '../collections/recent-map.ts'
import { isInHostsBlock, lookUpInDns } from './imported-names.ts'
import { noAddress } from '../net/address.ts'

export const resolverLimits = {
  /** How long addresses are cached. getaddrinfo reports no TTL, so this is Envoy's default refresh rate. */
  ttlMs: 5000,
  /** Minimum time between two lookups of a name, and so the TTL of a failure. */
  retryMs: 1000,
  /** Stale addresses are served once a lookup has taken this long. */
  staleAfterMs: 250,
  /** Used instead of `staleAfterMs` when the cached addresses do not accept connections. */
  recheckMs: 1000,
  addresses: 64,
} as const

interface Entry {
  addresses: readonly string[]
  /** The error of the last lookup, if it failed. */
  error?: NodeJS.ErrnoException | undefined
  updatedMs: number
  pending?: { startedMs: number; done: Promise<void> } | undefined
}

async function systemLookup(name: string): Promise<string[]> {
  if (name === noAddress) throw Object.assign(new Error('this gateway only dials out'), { code: 'ENOTFOUND' })
  // These are the hints that `net.connect` uses.
  const found = await dns.promises.lookup(name, { all: true, hints: process.platform === 'win32' ? 0 : dns.ADDRCONFIG })
  return found.map(each => each.address)
}

async function lookUpPeer(name: string): Promise<string[]> {
  const found = await systemLookup(name)
  // The imported names have addresses in 240.0.0.0/4, which spares other lookups the reading of the file.
  return found.some(each => /^(?:::ffff:)?2[45]\d\./.test(each)) && (await isInHostsBlock(name)) ? lookUpInDns(name) : found
}

export class CachingResolver {
  readonly #clock: Clock
  readonly #lookup: typeof systemLookup
  readonly #entries = new RecentMap<Entry>()
  /**
   * Queue for retrying the names that got no answer, one at a time. libuv runs only two lookups at once and cannot cancel one, so this
   * leaves a thread for other names.
   */
  #retries = Promise.resolve()

  constructor(clock = systemClock, lookup = systemLookup) {
    this.#clock = clock
    this.#lookup = lookup
  }

  /** Returns at least one address, with alternating IP families. Rejects with the error of the lookup. */
  resolve(host: string): Promise<readonly string[]> {
    return this.#resolve(host, resolverLimits.ttlMs, resolverLimits.staleAfterMs)
  }

  /** Like `resolve`, but refreshes the cache sooner. Call it when the name may have moved within its TTL. */
  recheck(host: string): Promise<readonly string[]> {
    return this.#resolve(host, resolverLimits.retryMs, resolverLimits.recheckMs)
  }

  /** Drops the cached addresses of a name, so that only a new answer of the resolver provides any. */
  forget(host: string): void {
    if (this.#entries.get(host)?.addresses.length) this.#entries.set(host, { addresses: [], updatedMs: -Infinity })
  }

  async #resolve(host: string, maxAgeMs: number, staleAfterMs: number): Promise<readonly string[]> {
    if (isIP(host) !== 0) return [host]
    const entry = this.#entries.get(host) ?? { addresses: [], updatedMs: -Infinity }
    this.#entries.set(host, entry)
    const nowMs = this.#clock.monotonicMs()
    if (nowMs - entry.updatedMs >= (entry.error ? resolverLimits.retryMs : maxAgeMs)) {
      const { startedMs, done } = (entry.pending ??= { startedMs: nowMs, done: this.#schedule(host, entry) })
      const waitMs = startedMs + staleAfterMs - nowMs
      if (entry.addresses.length === 0) await done
      else if (!entry.error && waitMs > 0) await Promise.race([done, new Promise<void>(resolve => this.#clock.after(waitMs, resolve))])
    }
    if (entry.addresses.length === 0) throw entry.error!
    return entry.addresses
  }

  #schedule(host: string, entry: Entry): Promise<void> {
    const update = () => this.#update(host, entry)
    return entry.error && !isNegativeAnswer(entry.error) ? (this.#retries = this.#retries.then(update)) : update()
  }

  async #update(host: string, entry: Entry): Promise<void> {
    try {
      entry.addresses = interleaveFamilies([...new Set(await this.#lookup(host))]).slice(0, resolverLimits.addresses)
      entry.error = undefined
    } catch (error) {
      entry.error = error as NodeJS.ErrnoException
      if (isNegativeAnswer(entry.error)) entry.addresses = []
    }
    entry.updatedMs = this.#clock.monotonicMs()
    entry.pending = undefined
  }
}

export const systemResolver = new CachingResolver()
/** For the addresses of other clusters, which must not be reached through the mesh. */
export const peerResolver = new CachingResolver(systemClock, lookUpPeer)

/** True if the name has no address, as opposed to a failure of the resolver. */
export function isNegativeAnswer({ code }: { code?: string | undefined }): boolean {
  return code === 'ENOTFOUND' || code === 'ENODATA'
}

/** Alternates IPv4 and IPv6 addresses, so that the attempt after a failed one goes to the other family (RFC 8305 4). */
export function interleaveFamilies(addresses: readonly string[]): string[] {
  const family = isIP(addresses[0] ?? '')
  const first = addresses.filter(each => isIP(each) === family)
  const second = addresses.filter(each => isIP(each) !== family)
  return addresses.flatMap((_, i) => [first[i], second[i]].filter(each => each !== undefined))
}
