/**
 * Finds out whether the streams of reverse sessions carry calls, although their bytes are encrypted. A quiet connection between sidecars
 * receives single pings at long intervals (link/timing.ts), and confirms its path before the next call. Any other stream counts as
 * active, even if it is silent, because its client may send a call at any time.
 */
import { ChurnMap } from '../../../lib/collections/churn.ts'
import { linkLimits } from '../../link/timing.ts'
import type { MuxStream } from '../../mux/stream.ts'

/** A TLS record with one ping or its answer. */
const maxPingBytes = 50

export class StreamActivity {
  /** The last time at which a stream was active. */
  activeAtMs = -Infinity
  /** A stream was opened beside another since all were last inactive. */
  hasSecondStream = false
  readonly #streams = new ChurnMap<MuxStream, { bytesRead: number; readAtMs: number; burstBytes: number }>()

  add(stream: MuxStream, nowMs: number): void {
    this.activeAtMs = nowMs
    this.hasSecondStream ||= this.#streams.size > 0
    this.#streams.set(stream, { bytesRead: 0, readAtMs: nowMs, burstBytes: Infinity })
    stream.once('close', () => this.#streams.delete(stream))
  }

  /** Call this periodically. Returns true if no stream has been active lately. */
  check(nowMs: number): boolean {
    const { burstGapMs } = linkLimits
    for (const [{ bytesRead }, seen] of this.#streams) {
      if (bytesRead > seen.bytesRead) {
        seen.burstBytes = bytesRead - seen.bytesRead + (nowMs - seen.readAtMs < burstGapMs ? seen.burstBytes : 0)
        seen.bytesRead = bytesRead
        seen.readAtMs = nowMs
      }
      if (seen.burstBytes > maxPingBytes) this.activeAtMs = nowMs
    }
    const isInactive = nowMs - this.activeAtMs >= burstGapMs
    if (isInactive) this.hasSecondStream = false
    return isInactive
  }
}
