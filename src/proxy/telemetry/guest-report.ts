/**
 * Collects a mesh gateway's refusals of guests and the state of its guest certificate, for its traffic reports. Anyone can cause refusals,
 * so the number of entries is bounded.
 */
import { LRUCache } from 'lru-cache'
import { reportLimits, type GuestsReport } from '../../wire/proxies/traffic-report.ts'

/** A cause is reported until it has not occurred for this long, so that an operator still finds it after a partner's complaint. */
const reportedMs = 15 * 60_000

export class GuestReport {
  /** Returns the state of the certificate that is presented to guests. The mesh gateway replaces this function. */
  certificate: () => GuestsReport['certificate'] = () => undefined
  readonly #refusals = new LRUCache<string, { guest: string; cause: string; isRegistered: boolean; count: number; atMs: number }>({
    max: reportLimits.guestRefusals,
    ttl: reportedMs,
  })

  /** `guest` is empty for a host name that belongs to no guest. `cause` must not contain text from the client. */
  refused(guest: string, cause: string, isRegistered = false): void {
    const key = `${guest} ${cause} ${isRegistered}`
    this.#refusals.set(key, { guest, cause, isRegistered, count: (this.#refusals.get(key)?.count ?? 0) + 1, atMs: performance.now() })
  }

  read(): GuestsReport {
    const refusals = Array.from(this.#refusals.values(), ({ atMs, ...each }) => ({ ...each, ageMs: Math.round(performance.now() - atMs) }))
    return { certificate: this.certificate(), refusals }
  }
}
