/**
 * Tracks, in memory only, the proxies whose ACL token or release this server has recently refused. An entry is created only for a proxy that is in the
 * catalog or on a joined agent. It lasts while the proxy keeps retrying, even after its unresponsive node was removed.
 */
import { LRUCache } from 'lru-cache'
import type { Clock } from '../../../lib/clock.ts'
import type { NodeService } from '../../../mesh/catalog/service.ts'
import { proxyKey, type RefusedProxy } from '../../../wire/proxies/traffic-report.ts'
import { maxGeneration } from '../../state/catalog/generation.ts'
import { isProxy, proxyNames } from './registered-proxies.ts'

/** A refused proxy retries at least every 10 s, and an agent reports its services once a minute. */
export const refusalLimits = { keptMs: 25_000, registrationMs: 75_000, replacedMs: 90_000, proxies: 10_000 } as const

export class RefusedProxies {
  readonly #clock: Clock
  /**
   * Keyed by the names in the proxy's request, because an agentless proxy names its node by an id that cannot be resolved once the node is
   * removed.
   */
  readonly #refused = new LRUCache<string, { proxy: RefusedProxy; untilMs: number }>({
    maxSize: refusalLimits.proxies,
    sizeCalculation: () => 1,
  })
  #replaced = { generation: 0, untilMs: -Infinity }

  constructor(clock: Clock) {
    this.#clock = clock
  }

  note(askedAs: string, node: string, registered: NodeService | undefined, isTooOld = false): void {
    const proxy = registered?.kind ? proxyNames(node, registered) : this.#refused.get(askedAs)?.proxy
    if (proxy)
      this.#refused.set(askedAs, {
        proxy: { ...proxy, isTooOld: isTooOld || undefined },
        untilMs: this.#clock.monotonicMs() + refusalLimits.keptMs,
      })
  }

  isTooOld(askedAs: string): boolean {
    const found = this.#refused.get(askedAs)
    return found?.proxy.isTooOld === true && found.untilMs > this.#clock.monotonicMs()
  }

  /** Records that a node's agent runs this proxy, but that its token may not register it. */
  noteRegistration(node: string, service: NodeService): void {
    if (!isProxy(service.kind)) return
    const untilMs = this.#clock.monotonicMs() + refusalLimits.registrationMs
    this.#refused.set(`registration ${proxyKey(node, service.id)}`, { proxy: proxyNames(node, service), untilMs })
  }

  /** Removes the entries of a proxy whose token has now been accepted. `key` is its `proxyKey`. */
  forget(key: string): void {
    for (const [askedAs, { proxy }] of Array.from(this.#refused))
      if (proxyKey(proxy.node, proxy.proxyId) === key) this.#refused.delete(askedAs)
  }

  /** Records that a proxy, an agent or a peer refuses this server, because it has seen this later generation of the cluster. */
  noteReplaced(seen: number): void {
    if (!(seen <= maxGeneration)) return
    const generation = Math.max(Math.floor(seen), this.laterGeneration ?? 0)
    this.#replaced = { generation, untilMs: this.#clock.monotonicMs() + refusalLimits.replacedMs }
  }

  get laterGeneration(): number | undefined {
    return this.#clock.monotonicMs() < this.#replaced.untilMs ? this.#replaced.generation : undefined
  }

  list(): RefusedProxy[] {
    const nowMs = this.#clock.monotonicMs()
    return [...this.#refused.values()].flatMap(({ proxy, untilMs }) => (untilMs > nowMs ? [proxy] : []))
  }
}
