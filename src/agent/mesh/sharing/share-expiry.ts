/**
 * Turns expired shares (an export to a peer plus an intention for its caller) into denials and removes their exports, while this server is
 * the leader. Proxies enforce an expiry by themselves (proxy/control/expiring-intentions.ts).
 */
import type { Clock, Timer } from '../../../lib/clock.ts'
import { messageOf } from '../../../lib/errors.ts'
import { expiryPollMs } from '../../../lib/time/expiry.ts'
import type { Logger } from '../../../lib/log.ts'
import { whenDue } from '../../../lib/time/validity.ts'
import { sourceMeta } from '../../../mesh/sharing/claims.ts'
import { expiryMsOf } from '../../../mesh/config/intention-entry.ts'
import { hasLostTerms, type ShareEntries } from '../../../mesh/sharing/shares.ts'
import { actingAs } from '../../lib/actor.ts'
import { withRecordedTerms, type RecordedChange } from './recorded-terms.ts'
import type { ConfigEntries } from '../../state/catalog/entries/config-entries.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import { expire } from '../../../mesh/access/unshare.ts'

/** Delay before a failed write is retried. */
const recheckMs = 15_000
/** Delay of the scan for expired shares after a change of intentions. All changes within this time share one scan. */
const settleMs = 500

interface ShareExpiryOptions {
  tables: Tables
  configEntries: ConfigEntries
  audit: { history(kind: string): Promise<RecordedChange[]> }
  clock: Clock
  logger: Logger
}

export class ShareExpiry {
  readonly #options: ShareExpiryOptions
  #subscription: { close(): void } | undefined
  #timer: Timer | undefined
  #nextExpiry: Timer | undefined
  #dueMs = Infinity
  /**
   * For each service, the modify index at which its intentions were last searched for in the audit log, so that the search is not repeated.
   */
  readonly #searched = new Map<string, number>()

  constructor(options: ShareExpiryOptions) {
    this.#options = options
  }

  start(): Promise<void> {
    const { tables } = this.#options
    const { topics } = tables.configEntries('service-intentions')
    this.#subscription = tables.subscribe(
      () => topics,
      () => this.#checkWithin(settleMs),
    )
    return this.#check()
  }

  stop(): void {
    this.#subscription?.close()
    this.#subscription = undefined
    this.#nextExpiry?.cancel()
    this.#timer?.cancel()
  }

  #checkWithin(ms: number): void {
    const { clock } = this.#options
    if (this.#subscription === undefined || clock.monotonicMs() + ms >= this.#dueMs) return
    this.#dueMs = clock.monotonicMs() + ms
    this.#timer?.cancel()
    this.#timer = clock.after(ms, () => void this.#check())
  }

  async #check(): Promise<void> {
    const { tables, clock } = this.#options
    this.#dueMs = Infinity
    let nextMs = Infinity
    for (const { name, sources } of tables.configEntries('service-intentions').value) {
      const endMs = sources.reduce((first, each) => Math.min(first, expiryMsOf(each)), Infinity)
      if (endMs > clock.nowMs()) nextMs = Math.min(nextMs, endMs)
      else if (this.#subscription) {
        await this.#expire(name)
        this.#checkWithin(recheckMs)
      }
    }
    this.#nextExpiry?.cancel()
    const leftMs = () => Math.max(0, nextMs - clock.nowMs())
    if (this.#subscription && nextMs < Infinity) this.#nextExpiry = whenDue(clock, leftMs, () => this.#checkWithin(0), expiryPollMs)
    await this.#recoverTerms()
  }

  /** Only the audit log has the paths and methods of an expired share without `beforeExpiry`. */
  async #recoverTerms(): Promise<void> {
    const { tables, configEntries, audit, logger } = this.#options
    let history: RecordedChange[] | undefined
    for (const { name, sources, meta, modifyIndex } of tables.configEntries('service-intentions').value) {
      if (this.#subscription === undefined || !sources.some(hasLostTerms) || this.#searched.get(name) === modifyIndex) continue
      // Skip entries from Kubernetes: the resource still has the paths and methods, and the controller would undo this write.
      if (meta?.[sourceMeta] !== undefined) continue
      try {
        const changes = (history ??= await audit.history('service-intentions'))
        await actingAs(undefined, () => configEntries.items.changeShares(entries => withRecordedTerms(entries.intentions(name), changes)))
        this.#searched.set(name, modifyIndex)
      } catch (error) {
        logger.warn({ service: name, error: messageOf(error) }, 'cannot recover the terms of an expired share; retrying')
        this.#checkWithin(recheckMs)
      }
    }
  }

  async #expire(service: string): Promise<void> {
    const { configEntries, clock, logger } = this.#options
    // A large change removes the exports in its first transaction, but the expired sources must record which members were exported.
    let former: ShareEntries | undefined
    const compute = (entries: ShareEntries) => expire(entries, service, clock.nowMs(), (former ??= entries))
    try {
      await actingAs({ operation: 'share expiry' }, () => configEntries.items.revoke(compute))
      logger.info({ service }, 'a share has expired')
    } catch (error) {
      logger.warn(
        { service, error: messageOf(error) },
        'cannot remove an expired share; its sidecars deny the caller, and the removal is retried',
      )
    }
  }
}
