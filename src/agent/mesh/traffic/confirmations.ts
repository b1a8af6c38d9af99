/**
 * Tracks this server's snapshot streams and the revision that each proxy has confirmed. An open stream does not prove that a change was
 * applied: the proxy may be frozen, or its network cut. So each `sync` line carries a confirmation request (`asks.confirm`) until the proxy
 * answers, which also recovers a lost answer.
 */
import { randomUUID } from 'node:crypto'
import { clientOnlyService } from '../../../mesh/catalog/client-only.ts'
import { nameKey } from '../../../mesh/names/service-name.ts'
import { staleCacheSuffix } from '../../../wire/proxies/internal-api.ts'
import type { ConcernedProxies, ProxyStream } from '../../../wire/cluster/server-link.ts'
import type { RefusedProxy } from '../../../wire/proxies/traffic-report.ts'

export const confirmationLimits = {
  /**
   * A proxy that has not confirmed is overdue after this time. If another proxy has answered within `quietMs`, the server is still busy,
   * and `longestMs` applies instead.
   */
  overdueMs: 5000,
  quietMs: 1000,
  longestMs: 20_000,
} as const

/** Limits the size of the response to another server, because a transparent Envoy has every imported service as a target. */
const maxRefusedImports = 20

interface Stream {
  proxy: Omit<ProxyStream, 'state'>
  /** Sends the pending changes and a `sync` line. Undefined if the proxy cannot confirm changes. */
  flush: (() => void) | undefined
  calls: { refusedImports(): ProxyStream['refusedImports']; callsByName(): boolean } | undefined
  /** The last revision that the proxy was asked to confirm. `confirmed` is the last one that it has confirmed. */
  asked: number
  confirmed: number
  /** The proxy is asked again until its cache is repaired. */
  hasStaleCache?: boolean
  /** The monotonic time at which the oldest unanswered confirmation request was sent. */
  sinceMs: number
}

export function isConcerned({
  services,
  meshGateways,
}: Omit<ConcernedProxies, 'revision'>): (proxy: Pick<RefusedProxy, 'kind' | 'service'>) => boolean {
  const names = new Set(services.map(nameKey))
  return ({ kind, service }) => (kind === 'mesh-gateway' ? meshGateways : names.has('*') || names.has(nameKey(service)))
}

export class Confirmations {
  readonly #tables: { readonly revision: number }
  readonly #now: () => number
  /** Open streams, keyed by a random id that only the stream's proxy learns. */
  readonly #streams = new Map<string, Stream>()
  #answeredMs = -Infinity

  constructor(tables: { readonly revision: number }, now = () => performance.now()) {
    this.#tables = tables
    this.#now = now
  }

  /** Registers a stream until `close` is called. The caller must put the result of `ask` into each `sync` line of the stream. */
  follow(proxy: Stream['proxy'], flush: Stream['flush'], calls?: Stream['calls']): { ask(): string | undefined; close(): void } {
    const id = randomUUID()
    const stream: Stream = { proxy, flush, calls, asked: 0, confirmed: 0, sinceMs: 0 }
    this.#streams.set(id, stream)
    return {
      ask: () => (stream.asked > stream.confirmed || stream.hasStaleCache ? `${id}.${stream.asked}` : undefined),
      close: () => void this.#streams.delete(id),
    }
  }

  /** Records a proxy's confirmation. Returns false if the confirmation is not for a stream of this server. */
  answer(ask: string): boolean {
    const [id = '', revision] = ask.split('.')
    const stream = this.#streams.get(id)
    if (stream && Number(revision) > stream.confirmed && Number(revision) <= stream.asked) {
      stream.confirmed = Number(revision)
      stream.sinceMs = this.#answeredMs = this.#now()
    }
    if (stream?.confirmed === Number(revision)) stream.hasStaleCache = ask.endsWith(staleCacheSuffix)
    return stream !== undefined
  }

  /**
   * Requests confirmation from the affected proxies that were not asked yet, and returns the state of each stream. Call this until none is
   * pending.
   */
  poll(concerned: ConcernedProxies): ProxyStream[] {
    const applies = isConcerned(concerned)
    const streams = [...this.#streams.values()].filter(
      each => applies(each.proxy) && (concerned.ofImports || !clientOnlyService(each.proxy.proxyId)),
    )
    return streams.map(stream =>
      Object.assign(
        { state: this.#stateOf(stream, concerned.revision), ...(stream.hasStaleCache && { hasStaleCache: true }) },
        stream.proxy,
        concerned.ofImports
          ? { refusedImports: stream.calls?.refusedImports()?.slice(0, maxRefusedImports), callsByName: stream.calls?.callsByName() }
          : {},
      ),
    )
  }

  #stateOf(stream: Stream, revision: number): ProxyStream['state'] {
    if (stream.confirmed >= revision) return 'confirmed'
    if (stream.flush === undefined) return 'unable'
    const nowMs = this.#now()
    if (stream.asked === stream.confirmed) stream.sinceMs = nowMs
    // Another server may have written the change, so ask only once this server's tables have reached that revision.
    if (stream.asked < revision && this.#tables.revision >= revision) {
      stream.asked = this.#tables.revision
      stream.flush()
    }
    const { overdueMs, quietMs, longestMs } = confirmationLimits
    return nowMs - stream.sinceMs > (nowMs - this.#answeredMs < quietMs ? longestMs : overdueMs) ? 'overdue' : 'pending'
  }
}
