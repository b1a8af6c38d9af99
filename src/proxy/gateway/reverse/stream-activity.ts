/**
 * Finds out whether the streams of reverse sessions carry calls, although their bytes are encrypted. A quiet connection between sidecars
 * receives single pings at long intervals (link/timing.ts), and confirms its path before the next call. Any other stream counts as
 * active, even if it is silent, because its client may send a call at any time.
 */
import { ChurnMap } from '../../../lib/collections/churn.ts'
import { ownProtocols } from '../../identity/tls.ts'
import { linkLimits } from '../../link/timing.ts'
import type { MuxStream } from '../../mux/stream.ts'

/** The lengths of a TLS record with one ping or its answer: a yamux or HTTP/2 frame, plus the overhead of TLS 1.3 or of a cipher of TLS 1.2. */
const pingRecordBytes = new Set([12, 17].flatMap(frame => [22, 21, 29].map(overhead => frame + overhead)))

export class StreamActivity {
  /** The last time at which a stream was active. */
  activeAtMs = -Infinity
  /** A stream was opened beside another since all were last inactive. */
  hasSecondStream = false
  readonly #streams = new ChurnMap<MuxStream, { bytesRead: number; readAtMs: number; burstBytes: number; mayPing: boolean }>()

  /** Returns a callback for the stream's ClientHello, which shows whether the client is a sidecar that multiplexes. */
  add(stream: MuxStream, nowMs: number): (hello: Buffer) => void {
    this.activeAtMs = nowMs
    this.hasSecondStream ||= this.#streams.size > 0
    const seen = { bytesRead: 0, readAtMs: nowMs, burstBytes: Infinity, mayPing: false }
    this.#streams.set(stream, seen)
    stream.once('close', () => this.#streams.delete(stream))
    return hello => (seen.mayPing = ownProtocols.some(name => hello.includes(name)))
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
      if (!seen.mayPing || !pingRecordBytes.has(seen.burstBytes)) this.activeAtMs = nowMs
    }
    const isInactive = nowMs - this.activeAtMs >= burstGapMs
    if (isInactive) this.hasSecondStream = false
    return isInactive
  }
}
