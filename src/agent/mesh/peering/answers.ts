/**
 * Buffers ACKs and NACKs while the transport is full, so that reading from the peer never waits for them to be sent. If more than `maxOwed`
 * are buffered, the oldest are dropped. That is safe because exporters keep no state by nonce, so a later ACK or NACK replaces earlier
 * ones.
 */
import type { ReplicationMessage } from '../../../wire/gen/peerstream.ts'

/** Answers are buffered once the transport has this many unwritten messages. */
const maxUntaken = 8192
const maxOwed = 1024

export class OwedAnswers {
  #owed: ReplicationMessage[] = []

  /** Buffers the message and returns true if it is an ACK or NACK and the transport is full. Otherwise the caller must send it. */
  keep(message: ReplicationMessage, untaken: number): boolean {
    const payload = message.Payload
    if (untaken < maxUntaken || payload?.$case !== 'request' || payload.value.ResponseNonce === '') return false
    this.#owed.push(message)
    // Drop half at once, so that a flood does not copy the list for every message.
    if (this.#owed.length > maxOwed) this.#owed = this.#owed.slice(maxOwed / 2)
    return true
  }

  takeAll(): ReplicationMessage[] {
    const owed = this.#owed
    this.#owed = []
    return owed
  }
}
