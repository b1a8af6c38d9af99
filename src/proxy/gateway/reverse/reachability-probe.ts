/**
 * Probes whether one peer can be dialled directly or needs reverse sessions, and reports the result to the agent, which routes the sidecars
 * accordingly. The peer is directly reachable if one of its gateways authenticates at one of the peer's addresses. Failed probes count only
 * while a reverse session exists, because otherwise the peer may simply be down.
 */
import { noAddress } from '../../../lib/net/address.ts'
import type { PeerWay } from '../../../mesh/peering/peer-way.ts'
import { dialGateway, probeProtocol, type PeerTls } from './handshake.ts'
import { reverseLimits } from './limits.ts'

export interface ReachabilityProbeOptions {
  /** Returns the current inputs of a probe. `told` is the result that the agent has sent in the plan. */
  facts: () => { tls: PeerTls; addresses: readonly { address: string; port: number }[]; told: PeerWay; rttMs: number }
  hasSession: () => boolean
  isQuiet: () => boolean
  report: (way: PeerWay) => void
}

const probe = { name: { gateway: '0', number: 0, replaces: 0 }, protocol: probeProtocol }

export class ReachabilityProbe {
  readonly #options: ReachabilityProbeOptions
  #found: PeerWay | undefined
  #failures = 0
  #probedAtMs = -Infinity
  #timer: NodeJS.Timeout | undefined
  #isProbing = false
  #isClosed = false

  constructor(options: ReachabilityProbeOptions) {
    this.#options = options
  }

  /** The result of this gateway's own probes or, until there is one, the result that another gateway has reported. */
  get way(): PeerWay {
    return this.#found ?? this.#options.facts().told
  }

  /**
   * Starts probing if the peer has a session or is currently reached over reverse sessions. A peer that dials no sessions, such as a Consul
   * cluster, is never probed.
   */
  start(): void {
    if (this.#timer !== undefined || this.#isProbing || this.#isClosed) return
    if (this.#options.hasSession() || this.way === 'reverse') void this.#probe()
  }

  close(): void {
    this.#isClosed = true
    clearTimeout(this.#timer)
  }

  async #probe(): Promise<void> {
    const { facts, hasSession, report } = this.#options
    const { tls, addresses, rttMs } = facts()
    const timeoutMs = reverseLimits.probeMs + reverseLimits.probeRtts * rttMs
    this.#isProbing = true
    if (this.#maySkip()) return this.#repeatAfter(reverseLimits.probeEveryMs)
    this.#probedAtMs = performance.now()
    const dialable = addresses.filter(each => each.address !== noAddress)
    const results = await Promise.all(dialable.map(at => dialGateway(at, tls, { ...probe, timeoutMs })))
    for (const each of results) if (each.ok) each.stream.destroySoon()
    if (this.#isClosed) return
    const isOpen = results.some(each => each.ok)
    this.#failures = isOpen || addresses.length === 0 || !hasSession() ? 0 : this.#failures + 1
    const isClosed = this.#failures >= (this.#found === 'direct' ? reverseLimits.probeFailures : 1)
    if (isOpen || isClosed) this.#found = isOpen ? 'direct' : 'reverse'
    if (isOpen || (isClosed && facts().told !== 'reverse')) report(this.#found!)
    this.#repeatAfter(isOpen || isClosed || !hasSession() ? reverseLimits.probeEveryMs : reverseLimits.probeMs)
  }

  /** Only a quiet peer that is called over its sessions is probed less often. On a direct route, quiet sessions say nothing about calls. */
  #maySkip(): boolean {
    const { facts, hasSession, isQuiet } = this.#options
    const isRecent = performance.now() - this.#probedAtMs < reverseLimits.quietProbeEveryMs
    return isRecent && hasSession() && isQuiet() && this.#found === 'reverse' && facts().told === 'reverse'
  }

  #repeatAfter(ms: number): void {
    this.#isProbing = false
    const again = () => {
      this.#timer = undefined
      this.start()
    }
    this.#timer = setTimeout(again, ms).unref()
  }
}
