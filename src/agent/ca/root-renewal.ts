/**
 * Renews the built-in root two years before it expires, so that a peer or host that is off for a year returns while the root that it knows is still
 * valid and cross-signs the new one. A renewal that a wrong clock causes is harmless for the same reason. A clock that is behind causes none.
 */
import type { Clock, Timer } from '../../lib/clock.ts'
import { messageOf } from '../../lib/errors.ts'
import type { Logger } from '../../lib/log.ts'
import { whenDue } from '../../lib/time/validity.ts'
import { actingAs } from '../audit/actor.ts'
import { isSupplied, type CaState } from './ca-records.ts'

const retryMs = 60_000
const lookEveryMs = 60_000
/** A server that has just started leads a moment later, and its root may have expired. */
const leaderPollMs = 1000
const leadMs = 2 * 365 * 86_400_000

interface RenewalParts {
  clock: Clock
  logger: Logger
  renew: () => Promise<void>
  /** Another server may be the one that renews. */
  isLeading: () => boolean
}

export class RootRenewal {
  readonly #parts: RenewalParts
  #timer: Timer | undefined
  #closed = false

  constructor(parts: RenewalParts) {
    this.#parts = parts
  }

  /** Call with every new state. */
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

/** When the built-in root is due. */
export function rootRenewalMs({ active, settings }: CaState): number {
  return Date.parse(active.root.notAfter) - Math.min(leadMs, settings.rootTtlMs / 2)
}
