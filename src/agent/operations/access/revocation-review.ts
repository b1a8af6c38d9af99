/**
 * The leader's duty to confirm the revoked certificates that peers send. It waits for the proxies that serve a peer, and stores the result
 * in the peering, from where the exporter sends it back. The peer learns only whether all of those proxies enforce its list.
 */
import type { Clock, Timer } from '../../../lib/clock.ts'
import { messageOf } from '../../../lib/errors.ts'
import type { Logger } from '../../../lib/log.ts'
import { managementAuthorizer } from '../../../mesh/acl/authorizer.ts'
import type { RevocationList } from '../../../mesh/peering/peering.ts'
import { namesExportedTo } from '../../../mesh/routing/exported.ts'
import { isXdsClient } from '../../../wire/snapshots/proxy-capabilities.ts'
import type { PeeringRecords } from '../../mesh/peering/records.ts'
import { proxiesOfName, unionOf } from '../../mesh/sharing/enforcing-proxies.ts'
import { sharingView } from '../../mesh/sharing/sharing-view.ts'
import { confirmChange, type EnforcingParts } from '../../mesh/traffic/confirm-change.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'

/** A review begins `changeMs` after a change, which limits the work that a peer can cause, and `retryMs` after a negative result. */
const delays = { changeMs: 200, retryMs: 3000 }

interface Options {
  tables: Tables
  records: PeeringRecords
  datacenter: string
  clock: Clock
  logger: Logger
}

export class RevocationReview {
  /** Set once the proxies' streams can be read, which is after the first start of the duty. */
  parts: EnforcingParts | undefined
  readonly #options: Options
  #term: { ending: AbortController; watch: { close(): void }; timer?: Timer; isDue?: boolean; running: Set<string> } | undefined

  constructor(options: Options) {
    this.#options = options
  }

  async start(): Promise<void> {
    const { tables } = this.#options
    const { topics } = tables.trustBundles()
    const watch = tables.subscribe(
      () => topics,
      () => this.#schedule(delays.changeMs),
    )
    this.#term = { ending: new AbortController(), watch, running: new Set() }
    this.#schedule(delays.changeMs)
  }

  stop(): void {
    this.#term?.watch.close()
    this.#term?.timer?.cancel()
    this.#term?.ending.abort()
    this.#term = undefined
  }

  /** Schedules a review, unless one is due within `delays.changeMs`. */
  #schedule(ms: number): void {
    const term = this.#term
    if (!term || term.isDue) return
    term.timer?.cancel()
    term.isDue = ms === delays.changeMs
    term.timer = this.#options.clock.after(ms, () => {
      term.isDue = false
      for (const { peer, revocations } of this.#options.tables.trustBundles().value)
        if (revocations && this.#isOpen(peer, revocations) && !term.running.has(peer)) void this.#review(peer, revocations)
    })
  }

  /** A negative result is reviewed until the certificates have expired. */
  #isOpen(peer: string, { id, revoked }: RevocationList): boolean {
    const { tables, clock } = this.#options
    const sent = tables.peering(peer).value?.ownConfirmation
    return sent?.id === id ? !sent.isEnforced && revoked.some(each => each.untilMs > clock.nowMs()) : revoked.length > 0
  }

  async #review(peer: string, { id }: RevocationList): Promise<void> {
    const { tables, records, logger } = this.#options
    const { running, ending } = this.#term!
    running.add(peer)
    try {
      const isEnforced = this.parts && (await this.#isEnforced(this.parts, peer, ending.signal))
      if (isEnforced !== undefined && !ending.signal.aborted)
        await records.update(peer, current => current && { ...current, ownConfirmation: { id, isEnforced } })
    } catch (error) {
      logger.debug({ peer, error: messageOf(error) }, 'cannot confirm the revoked certificates of a peer; retrying')
    }
    running.delete(peer)
    this.#schedule(tables.trustBundle(peer).value?.revocations?.id === id ? delays.retryMs : delays.changeMs)
  }

  async #isEnforced(parts: EnforcingParts, peer: string, signal: AbortSignal): Promise<boolean> {
    const { tables, datacenter } = this.#options
    const view = sharingView({ tables, datacenter })
    const { services } = unionOf(Array.from(namesExportedTo(tables.exportsFor(peer).value, peer), name => proxiesOfName(name, view)))
    const { unconfirmed, streams } = await confirmChange(parts, { services, meshGateways: true }, managementAuthorizer, signal)
    return unconfirmed.every(each => each.lacking === 'maybe') && !streams.some(each => isXdsClient(each.capabilities))
  }
}
