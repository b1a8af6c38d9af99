/** All limits of the HTTP/1.1 code and their defaults. */

export interface Http1Limits {
  /**
   * Bytes of a head including its start line. A larger request is answered 431, a larger response 502. X-Forwarded-Client-Cert alone has
   * about 5 KiB.
   */
  headBytes: number
  /** Field lines of a head. */
  headerCount: number
  /** Bytes of a request target. A longer one is answered 414. */
  targetBytes: number
  /** Bytes of a method token. */
  methodBytes: number
  /** Bytes of the trailers of a chunked body. */
  trailerBytes: number
  /** Bytes of all chunk extensions in a body. Extensions are not forwarded. */
  chunkExtensionBytes: number
  /** Number of interim (1xx) responses of a request that are always forwarded. After that, one per second is forwarded. */
  interimResponses: number
  /** Most interim responses within a second. With more, the request is answered 502. */
  interimFlood: number
  /** Time from the first byte of a request head to its last. */
  headTimeoutMs: number
  /** Time without a request after which a connection is closed. */
  idleTimeoutMs: number
  /**
   * Default time from the last byte of the request to the response head; 0 means no limit. A timeout that a handler sets for a request
   * replaces it, and covers the response body too.
   */
  requestTimeoutMs: number
  /**
   * How long a body may make no progress while the request is incomplete or one side does not read. A handler may set another value for a
   * request, which then applies to any period without traffic.
   */
  bodyIdleTimeoutMs: number
  /**
   * After the last response, data of the client is read and discarded, so that it can read the response before the connection closes.
   * This ends when the client is silent for `lingerMs`, after `lingerTotalMs`, or after `lingerBytes`.
   */
  lingerMs: number
  lingerTotalMs: number
  lingerBytes: number
  /** Bytes of a request body that are buffered until the response begins, to repeat the request elsewhere if no app was reached. */
  replayBytes: number
  /** Most body bytes that are copied behind the head and written with it. Larger pieces are written separately, without a copy. */
  coalesceBytes: number
}

export const defaultHttp1Limits: Readonly<Http1Limits> = {
  headBytes: 64 * 1024,
  headerCount: 128,
  targetBytes: 56 * 1024,
  methodBytes: 32,
  trailerBytes: 8 * 1024,
  chunkExtensionBytes: 4 * 1024,
  interimResponses: 16,
  interimFlood: 1000,
  headTimeoutMs: 30_000,
  idleTimeoutMs: 300_000,
  requestTimeoutMs: 15_000,
  bodyIdleTimeoutMs: 300_000,
  lingerMs: 2_000,
  lingerTotalMs: 30_000,
  lingerBytes: 64 * 1024 * 1024,
  replayBytes: 64 * 1024,
  coalesceBytes: 4 * 1024,
}
