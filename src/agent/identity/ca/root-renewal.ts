/**
 * Renews the built-in root two years before it expires. A peer or host that is offline for a year then returns while the root that it knows
 * is still valid and cross-signs the new one. For the same reason, an early renewal by a wrong clock is harmless. A clock that is behind
 * triggers no renewal.
 */
import type { Clock, Timer } from '../../../lib/clock.ts'
import { messageOf } from '../../../lib/errors.ts'
import type { Logger } from '../../../lib/log.ts'
import { whenDue } from '../../../lib/time/validity.ts'
import { actingAs } from '../../lib/actor.ts'
import { isSupplied, type CaState } from './ca-records.ts'

const retryMs = 60_000
const lookEveryMs = 60_000
/** Poll for leadership often: a server becomes the leader shortly after its start, and its root may already have expired. */
const leaderPollMs = 1000
const leadMs = 2 * 365 * 86_400_000

interface RenewalParts {
  clock: Clock
  logger: Logger
  renew: () => Promise<void>
  /** Whether this server is the leader. Only the leader renews the root. */
  isLeading: () => boolean
}

export class RootRenewal {
  readonly #parts: RenewalParts
  #timer: Timer | undefined
  #closed = false

  constructor(parts: RenewalParts) {
    this.#parts = parts
  }

  /** Schedules the renewal of the active root. Call it whenever the state changes. */
  follow(state: CaState): void {
    const { clock, logger, renew, isLeading } = this.#parts
    const { id, notAfter } = state.active.root
    const due = () => {
      if (!isLeading()) return void (this.#timer = clock.after(leaderPollMs, due))
      logger.info({ root: id, notAfter }, 'renewing the CA root')
      actingAs({ operation: 'ca rotation' }, renew).catch((error: unknown) => {
        logger.error({ error: messageOf(error), retryMs }, 'renewing the CA root failed; retrying')
        if (!this.#closed) this.#timer = clock.after(retryMs, due)
      })
    }
    this.#timer?.cancel()
    if (!this.#closed && !isSupplied(state))
      this.#timer = whenDue(clock, () => Math.max(0, rootRenewalMs(state) - clock.nowMs()), due, lookEveryMs)
  }

  close(): void {
    this.#closed = true
    this.#timer?.cancel()
  }
}

/** Returns when the built-in root is due for renewal, in wall-clock ms. */
export function rootRenewalMs({ active, settings }: CaState): number {
  return Date.parse(active.root.notAfter) - Math.min(leadMs, settings.rootTtlMs / 2)
}
