/**
 * Reports the callers of a pod to a server. A sighting is one mesh call or one plaintext connection. Each distinct sighting is sent at most
 * once in 30 s. It stays queued until a server has stored it, so that none is lost while the servers restart. Calls and plaintext have
 * separate limits, because anyone can send plaintext.
 */
import { once } from 'node:events'
import { setTimeout as delay } from 'node:timers/promises'
import type { InternalClient } from '../../api-client/internal-client.ts'
import { messageOf } from '../../lib/errors.ts'
import type { Logger } from '../../lib/log.ts'
import type { Decision } from '../../mesh/authorization/authorize.ts'
import { drainTimes } from '../../proxy/drain-times.ts'
import type { CallerObserver } from '../../proxy/inbound/caller-observer.ts'
import { maxSightings, observedPath, ObservedReply, type Sighting } from '../../wire/proxies/observed.ts'
import { isDrainLost, type Draining } from './lost-drain.ts'

const limits = { calls: 1000, plaintext: 200, sourcesPerPort: 50, repeatMs: 30_000, pauseMs: 2000, timeoutMs: 5000 } as const
/** The kubelet may take this long to publish the address of a new pod. */
const namingMs = 10_000

export class Reporter implements CallerObserver {
  readonly #agent: Pick<InternalClient, 'put'>
  readonly #path: string
  readonly #logger: Logger
  /**
   * These three collections deduplicate the sightings of the current 30 s window. `#matched` has the callers that an intention matches.
   * `#unmatched` maps every other caller to whether it was allowed. `#sources` maps each port and plaintext source to whether it was
   * refused.
   */
  readonly #matched = new Set<string>()
  readonly #unmatched = new Map<string, boolean>()
  readonly #sources = new Map<number, Map<string, boolean>>()
  readonly #queue = new Map<string, { sighting: Sighting; sinceMs: number }>()
  readonly #window = setInterval(() => [this.#matched, this.#unmatched, this.#sources].map(each => each.clear()), limits.repeatMs).unref()
  #timer: NodeJS.Timeout | undefined
  #sending: Promise<void> | undefined
  #verdict: Promise<void> | undefined
  readonly #closing = new AbortController()

  constructor(agent: Pick<InternalClient, 'put'>, proxyId: string, logger: Logger) {
    this.#agent = agent
    this.#path = observedPath(proxyId)
    this.#logger = logger
  }

  /** This runs for each request, so a caller that was already seen must cost only one lookup. */
  decided(caller: string, { reason, allow }: Decision): void {
    if (reason === 'intention') {
      if (this.#matched.has(caller) || this.#matched.size >= limits.calls) return
      this.#matched.add(caller)
      this.#add(`matched ${caller}`, { kind: 'call', caller, hasIntention: true, isRefused: false })
    } else if (reason === 'default') {
      if (this.#unmatched.get(caller) === allow || this.#unmatched.size >= limits.calls) return
      this.#unmatched.set(caller, allow)
      this.#add(`default ${caller}`, { kind: 'call', caller, hasIntention: false, isRefused: !allow })
    }
  }

  plaintext(remoteAddress: string | undefined, port: number, isRefused: boolean): void {
    const address = remoteAddress?.replace(/^::ffff:(?=\d+\.)|%.*/g, '')
    const sources = this.#sources.get(port) ?? new Map<string, boolean>()
    if (address === undefined || sources.get(address) === isRefused) return
    if (sources.size === 0 ? this.#sources.size >= limits.plaintext : sources.size >= limits.sourcesPerPort) return
    this.#sources.set(port, sources.set(address, isRefused))
    this.#add(`${address} ${port}`, { kind: 'plaintext', address, port, isRefused })
  }

  /** Drains the callers of a terminating pod, and reports if the app exits first. New callers are still accepted for the first `acceptMs`. */
  drain(sidecar: Draining, appHosts: readonly string[], acceptMs = 0): Promise<void> {
    const stopping = once(this.#closing.signal, 'abort')
    const ended = delay(acceptMs, undefined, { ref: acceptMs === 0 }).then(() => sidecar.endInbound(drainTimes.drainMs - acceptMs))
    this.#verdict = isDrainLost(sidecar, appHosts, Promise.race([ended, stopping])).then(isLost => {
      if (isLost) this.#add('lost-drain', { kind: 'lost-drain' })
    })
    return this.#verdict.then(() => ended)
  }

  /** Makes a last attempt to send the queued sightings. Call this before the proxy deregisters. */
  async close(): Promise<void> {
    this.#closing.abort()
    clearInterval(this.#window)
    clearTimeout(this.#timer)
    await this.#verdict
    await this.#sending
    await this.#send()
  }

  #add(key: string, sighting: Sighting): void {
    const queued = this.#queue.get(key)
    if (!queued && this.#queue.size >= limits.plaintext + (sighting.kind === 'plaintext' ? 0 : 2 * limits.calls)) return
    this.#queue.set(key, { sighting, sinceMs: queued?.sinceMs ?? performance.now() })
    this.#schedule(0)
  }

  #schedule(delayMs: number): void {
    if (this.#timer || this.#closing.signal.aborted) return
    this.#timer = setTimeout(() => {
      this.#sending = this.#send().then(() => {
        this.#timer = undefined
        if (this.#queue.size > 0) this.#schedule(limits.pauseMs)
      })
    }, delayMs).unref()
  }

  async #send(): Promise<void> {
    const isPlaintext = (key: string) => Number(this.#queue.get(key)!.sighting.kind === 'plaintext')
    const batch = [...this.#queue].sort(([a], [b]) => isPlaintext(a) - isPlaintext(b)).slice(0, maxSightings)
    if (batch.length === 0) return
    const mayWait = (sinceMs: number) => !this.#closing.signal.aborted && performance.now() - sinceMs < namingMs
    const sightings = batch.map(([, { sighting, sinceMs }]) => ({ ...sighting, mayWait: mayWait(sinceMs) }))
    try {
      const { again } = ObservedReply.parse(await this.#agent.put(this.#path, { sightings }, AbortSignal.timeout(limits.timeoutMs)))
      for (const [i, [key, sent]] of batch.entries()) if (!again.includes(i) && this.#queue.get(key) === sent) this.#queue.delete(key)
    } catch (error) {
      this.#logger.debug({ error: messageOf(error) }, 'failed to report callers to the server; retrying')
    }
  }
}
