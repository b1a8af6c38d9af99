/**
 * Proxies whose token this server has refused lately, in memory only. An entry begins only for a proxy that the catalog or a joined agent has, and lasts while the proxy
 * retries: also after its node was removed for its silence.
 */
import { LRUCache } from 'lru-cache'
import type { Clock } from '../../lib/clock.ts'
import type { NodeService } from '../../mesh/catalog/service.ts'
import { proxyKey, type RefusedProxy } from '../../wire/traffic-report.ts'
import { isProxy, proxyNames } from './registered-proxies.ts'

/** A refused proxy retries at least every 10 s, and an agent reports its services once a minute. */
export const refusalLimits = { keptMs: 25_000, registrationMs: 75_000, proxies: 10_000 } as const

export class RefusedProxies {
  readonly #clock: Clock
  /** By the names in the request: a proxy without an agent names its node by an id, which is forgotten with the node. */
  readonly #refused = new LRUCache<string, { proxy: RefusedProxy; untilMs: number }>({
    maxSize: refusalLimits.proxies,
    sizeCalculation: () => 1,
  })

  constructor(clock: Clock) {
    this.#clock = clock
  }

  note(askedAs: string, node: string, registered: NodeService | undefined): void {
    const proxy = registered?.kind ? proxyNames(node, registered) : this.#refused.get(askedAs)?.proxy
    if (proxy) this.#refused.set(askedAs, { proxy, untilMs: this.#clock.monotonicMs() + refusalLimits.keptMs })
  }

  /** The agent of a node runs this service, and its token may not register it. */
  noteRegistration(node: string, service: NodeService): void {
    if (!isProxy(service.kind)) return
    const untilMs = this.#clock.monotonicMs() + refusalLimits.registrationMs
    this.#refused.set(`registration ${proxyKey(node, service.id)}`, { proxy: proxyNames(node, service), untilMs })
  }

  /** Called with the `proxyKey` of a proxy that was accepted. */
  forget(key: string): void {
    for (const [askedAs, { proxy }] of Array.from(this.#refused))
      if (proxyKey(proxy.node, proxy.proxyId) === key) this.#refused.delete(askedAs)
  }

  list(): RefusedProxy[] {
    const nowMs = this.#clock.monotonicMs()
    return [...this.#refused.values()].flatMap(({ proxy, untilMs }) => (untilMs > nowMs ? [proxy] : []))
  }
}
