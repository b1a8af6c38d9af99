/**
 * Renews the issuer, the intermediate CA that signs leaves, from a company's own CA (the source). The leader polls for this. The renewal
 * time depends only on the stored issuer, so a leader election causes no renewal. A failure leaves the current issuer in place, and is
 * reported until the source works again.
 */
import { Backoff } from '../../../lib/time/backoff.ts'
import type { Clock } from '../../../lib/clock.ts'
import { messageOf } from '../../../lib/errors.ts'
import type { Logger } from '../../../lib/log.ts'
import { actingAs } from '../../lib/actor.ts'
import type { CaRoot } from '../../state/catalog/tables/tables.ts'
import { PeriodicTask } from '../../lib/periodic-task.ts'
import type { IssuerSource } from './issuer.ts'
import { signerCertificate, signingEndMs, validityOf } from './root.ts'
import { ProviderError } from './configuration.ts'

const pollMs = 5000
const loginEveryMs = 86_400_000

interface RenewalParts {
  source: () => IssuerSource | undefined
  /** True if the issuer is due for renewal. */
  isDue: () => boolean
  renew: (source: IssuerSource) => Promise<void>
  isLeading: () => boolean
  clock: Clock
  logger: Logger
}

export class IssuerRenewal {
  /** Why the last renewal or probe failed. */
  problem: string | undefined
  readonly #parts: RenewalParts
  readonly #backoff = new Backoff({ firstMs: pollMs, maxMs: 600_000, jitter: 0.2 })
  /** Monotonic times of the next attempt: `#retryMs` after a failed renewal or login, and `#loginMs` for the daily test login. */
  #retryMs = 0
  #loginMs = 0
  #failure: string | undefined
  #outage: string | undefined
  #running: Promise<void> | undefined
  #polling: PeriodicTask | undefined
  #closed = false

  constructor(parts: RenewalParts) {
    this.#parts = parts
  }

  /** Polls until `close`. Later calls do nothing. */
  start(): void {
    if (this.#closed) return
    const { isLeading, clock, logger } = this.#parts
    this.#polling ??= new PeriodicTask({ everyMs: pollMs, firstMs: 0, clock, logger }, () => (isLeading() ? this.look() : undefined))
  }

  /** Renews the issuer if it is due. Never rejects. */
  look(): Promise<void> {
    return (this.#running ??= this.#look().finally(() => (this.#running = undefined)))
  }

  /** Clears the failure and the backoff. Call it after the source has succeeded, or has been replaced. */
  reset(): void {
    this.#backoff.reset()
    this.#retryMs = 0
    this.#loginMs = this.#parts.clock.monotonicMs() + loginEveryMs
    this.#failure = this.problem = undefined
  }

  close(): void {
    this.#closed = true
    this.#polling?.stop()
  }

  async #look(): Promise<void> {
    const { logger } = this.#parts
    const before = this.problem
    try {
      const source = this.#parts.source()
      const outage = await source?.probe?.(false).then(() => undefined, textOf)
      // The backoff of an outage must not delay the renewal once the source is back.
      if (this.#outage !== undefined && outage === undefined) this.#retryMs = 0
      this.#outage = outage
      // The probe may fail although a renewal would work.
      if (source && (outage === undefined || this.#parts.isDue())) await this.#use(source)
      this.problem = source && (outage ?? this.#failure)
    } catch (error) {
      this.problem = textOf(error)
    }
    if (this.problem === before || this.#closed) return
    if (this.problem === undefined) logger.info('the source of the CA issuer works again')
    else logger.warn({ error: this.problem }, 'the CA issuer cannot be renewed; the current one stays in use')
  }

  async #use(source: IssuerSource): Promise<void> {
    const { isDue, renew, clock } = this.#parts
    if (clock.monotonicMs() < this.#retryMs) return
    try {
      if (source.isPolled || isDue()) await actingAs({ operation: 'ca-issuer renewal' }, () => renew(source))
      else if (this.#failure !== undefined || clock.monotonicMs() >= this.#loginMs) await source.probe?.(true)
      else return
      this.reset()
    } catch (error) {
      this.#failure = textOf(error)
      if (!source.isPolled) this.#retryMs = clock.monotonicMs() + this.#backoff.nextMs()
    }
  }
}

const textOf = (error: unknown) => (error instanceof ProviderError ? error.problem : messageOf(error))

/**
 * Returns the time at which the fraction `share` of the signing certificate's lifetime has passed. It uses the actual lifetime, which Vault
 * may have shortened, and excludes the backdated period.
 */
export function signerLifeMs(root: CaRoot, share: number): number {
  const startMs = validityOf(signerCertificate(root)).notBeforeMs + (root.issuerBackdatedMs ?? 0)
  return startMs + (signingEndMs(root) - startMs) * share
}
