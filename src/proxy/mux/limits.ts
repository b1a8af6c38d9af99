/** All limits of the multiplexer and their defaults. */

export interface MuxLimits {
  /**
   * Most streams that the other side may have open in one session; one more is reset. Together with the window this limits the memory of
   * a session.
   */
  maxStreams: number
  /** Writers have to wait while more bytes than this are unsent. */
  maxUnsentBytes: number
  /** A batch of this size is sent without waiting for the end of the event loop turn. */
  flushBytes: number
  /** A stream that has sent nothing for this time gives back the window that it was granted beyond the initial one. */
  idleWindowMs: number
  /**
   * Maximum number per second of frames that transfer no data: pings, resets, stream ends, go-aways, tiny window updates and updates for
   * closed streams.
   */
  maxIdleFramesPerSecond: number
  /** Most replies (to pings and refused streams) that may be queued while the other side reads nothing. One more closes the session. */
  maxUntakenFrames: number
  /** The accepting side closes a session that had no stream for this time, which is longer than a client keeps it warm. */
  unusedMs: number
  /** After a go-away, the last bytes of closed streams get this long to arrive. */
  deliveryMs: number
  /** After a go-away, a connection with nothing in flight is closed after this time, even if the other side does not end its half. */
  farewellMs: number
}

export const defaultMuxLimits: Readonly<MuxLimits> = {
  maxStreams: 256,
  maxUnsentBytes: 512 * 1024,
  flushBytes: 256 * 1024,
  idleWindowMs: 5000,
  maxIdleFramesPerSecond: 10_000,
  maxUntakenFrames: 16_384,
  unusedMs: 1_860_000,
  deliveryMs: 300_000,
  farewellMs: 5000,
}
