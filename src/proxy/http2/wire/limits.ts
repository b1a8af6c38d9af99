/** All limits of an HTTP/2 session and their defaults. */
import type { BatchLimits } from '../../io/frame-batcher.ts'

export interface WireLimits extends BatchLimits {
  /**
   * Bytes of a header list, counted as in RFC 9113 6.5.2 with 32 more for each field. A larger request is answered 431, any other stream
   * is reset. X-Forwarded-Client-Cert alone has about 5 KiB.
   */
  headerListBytes: number
  /** Most fields of a header list, including pseudo-header fields. Exceeding it has the same result as exceeding `headerListBytes`. */
  headerCount: number
  /** Streams that a client may have open on a connection. One more is refused. */
  maxConcurrentStreams: number
  /** Receive windows of a stream and of a connection. Larger than the initial 65,535 of both. */
  streamWindowBytes: number
  connectionWindowBytes: number
  /**
   * Most body bytes that a connection may make this side buffer. While more received bytes are buffered, the connection's receive window
   * stays closed, which stops all its streams. While more bytes wait to be sent, new streams are refused. The value covers the windows of
   * all streams that a pooled connection can have (`maxStreams` in ../limits.ts), so that slow readers do not stop the other streams on a
   * shared connection.
   */
  heldBytes: number
  /** Bytes of an encoded header block, and CONTINUATION frames of it. Exceeding either closes the connection. */
  headerBlockBytes: number
  continuations: number
  /** Parameters in a SETTINGS frame. */
  settingsParameters: number
  /**
   * Bytes of frames other than DATA that may wait to be sent. A client that causes more such frames without reading them is treated as an
   * attacker.
   */
  untakenBytes: number
  /**
   * Limit on frames that do nothing for a request: PING, SETTINGS, PRIORITY, empty DATA, unknown types, and late frames of closed streams.
   * A burst of `idleFrameBurst` is allowed, and then `idleFramesPerSecond`; exceeding that closes the connection. Each frame of a request
   * or body allows one more such frame, because clients measure throughput with pings.
   */
  idleFrameBurst: number
  idleFramesPerSecond: number
  /** How long a connection is still read after this side has closed it. */
  lingerMs: number
  /** Delays the reset that stops an upload after an early response. curl 7.88 loses a response that such a reset follows at once. */
  stopDelayMs: number
}

export const defaultWireLimits: Readonly<WireLimits> = {
  headerListBytes: 64 * 1024,
  headerCount: 128,
  maxConcurrentStreams: 256,
  streamWindowBytes: 256 * 1024,
  connectionWindowBytes: 1024 * 1024,
  heldBytes: 32 * 1024 * 1024,
  headerBlockBytes: 256 * 1024,
  continuations: 32,
  settingsParameters: 32,
  untakenBytes: 4 * 1024 * 1024,
  maxUnsentBytes: 512 * 1024,
  flushBytes: 256 * 1024,
  idleFrameBurst: 1000,
  idleFramesPerSecond: 100,
  lingerMs: 2000,
  stopDelayMs: 0,
}
