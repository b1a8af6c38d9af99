/**
 * Renews the root automatically: before the active one becomes too old to sign leaves of full lifetime, and at once if it is not valid,
 * because it expired while the machine slept or was created while the clock was ahead.
 */
import type { Clock, Timer } from '../../lib/clock.ts'
import { messageOf } from '../../lib/errors.ts'
import type { Logger } from '../../lib/log.ts'
import { outOfDate, whenDue, type Validity } from '../../lib/validity.ts'
import { actingAs } from '../audit/actor.ts'
import type { CaRoot } from '../catalog/tables.ts'

const retryMs = 60_000
const lookEveryMs = 60_000
/** Tolerate a clock that was set back by less than this; it will soon be right again. */
const smallStepMs = 60_000
/** A clock before this date is wrong: a machine without a battery-backed clock starts in an earlier year until the network sets it. */
const surelyWrongBeforeMs = Date.UTC(2026, 0, 1)

interface RenewalParts {
  clock: Clock
  logger: Logger
  rotate: () => Promise<void>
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

  /** Call with every new active root. */
  follow(root: CaRoot, leafTtlMs: number): void {
    const { clock, logger, rotate, isLeading } = this.#parts
    const validity = validityOf(root)
    const due = () => {
      if (!isLeading()) return void (this.#timer = clock.after(lookEveryMs, due))
      logger.warn({ root: root.id, problem: outOfDate(validity, clock.nowMs()) ?? 'expires soon' }, 'renewing the CA root')
      actingAs({ operation: 'ca rotation' }, rotate).catch((error: unknown) => {
        logger.error({ error: messageOf(error), retryMs }, 'renewing the CA root failed; retrying')
        if (!this.#closed) this.#timer = clock.after(retryMs, due)
      })
    }
    this.#timer?.cancel()
    if (!this.#closed) this.#timer = whenDue(clock, () => untilNewRoot(validity, leafTtlMs, clock.nowMs()), due, lookEveryMs)
  }

  close(): void {
    this.#closed = true
    this.#timer?.cancel()
  }
}

function validityOf({ notBefore, notAfter }: CaRoot): Validity {
  return { validAfterMs: Date.parse(notBefore), validBeforeMs: Date.parse(notAfter) }
}

function untilNewRoot({ validAfterMs, validBeforeMs }: Validity, leafTtlMs: number, nowMs: number): number {
  const earlyMs = validAfterMs - nowMs
  if (earlyMs > 0) return earlyMs <= smallStepMs || nowMs < surelyWrongBeforeMs ? earlyMs : 0
  return Math.max(0, validBeforeMs - Math.min(3 * leafTtlMs, (validBeforeMs - validAfterMs) / 3) - nowMs)
}
