/** Keeps the record of this server in the store, with a lease: if the process ends or cannot reach the store, the others see it within seconds. */
import type { Clock, Timer } from '../../../lib/clock.ts'
import { messageOf } from '../../../lib/errors.ts'
import type { Logger } from '../../../lib/log.ts'
import { keys } from '../../state/catalog/keys.ts'
import { endLease } from '../../state/store/end-lease.ts'
import type { Lease, Store } from '../../state/store/store.ts'
import { sharedLeaseMs } from '../../state/store/leader-election.ts'
import type { ServerRecord } from './server-table.ts'

export interface PresenceOptions {
  store: Store
  own: () => ServerRecord
  clock: Clock
  logger: Logger
}

export class Presence {
  readonly #options: PresenceOptions
  #lease: Lease | undefined
  #written = ''
  #working: Promise<void> | undefined
  #timer: Timer | undefined
  #closed = false

  constructor(options: PresenceOptions) {
    this.#options = options
  }

  /** Writes the record or renews its lease. Also call it after the record has changed. Resolves after one attempt. */
  async show(): Promise<void> {
    // Wait for the write in flight, which may predate the last change.
    await this.#working
    if (this.#closed) return
    return (this.#working ??= this.#show()
      .catch((error: unknown) =>
        this.#options.logger.warn({ error: messageOf(error) }, 'failed to publish the liveness of this server; retrying'),
      )
      .finally(() => {
        this.#working = undefined
        this.#timer?.cancel()
        if (!this.#closed) this.#timer = this.#options.clock.after(sharedLeaseMs / 3, () => void this.show())
      }))
  }

  /** Revokes the lease, so that the other servers see at once that this one has stopped. */
  async close(): Promise<void> {
    this.#closed = true
    this.#timer?.cancel()
    await endLease(this.#working, () => this.#lease)
  }

  async #show(): Promise<void> {
    const { store, own } = this.#options
    if (this.#lease && !(await this.#lease.renew())) this.#lease = undefined
    const record = own()
    const text = JSON.stringify(record)
    if (this.#lease && text === this.#written) return
    this.#lease ??= await store.lease(sharedLeaseMs)
    await store.txn({ ops: [{ op: 'put', key: keys.server(record.id), value: Buffer.from(text), lease: this.#lease.id }] })
    this.#written = text
  }
}
