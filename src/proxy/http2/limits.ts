/**
 * All limits of the HTTP/2 code beyond those of its frames (wire/limits.ts), and their defaults. Names that the HTTP/1.1 limits share
 * have the same meaning there.
 */
import { defaultWireLimits, type WireLimits } from './wire/limits.ts'

export interface Http2Limits extends WireLimits {
  /** Bytes of a `:path`. A longer one is answered 414. */
  targetBytes: number
  /** Bytes of a method. */
  methodBytes: number
  /** Number of interim (1xx) responses of a request that are always forwarded. After that, one per second is forwarded. */
  interimResponses: number
  /** Most interim responses within a second. With more, the request is answered 502. */
  interimFlood: number
  /** Time for the preface after a connection was accepted. */
  prefaceTimeoutMs: number
  /** How long a connection may be without a stream. */
  idleTimeoutMs: number
  /**
   * Default time from the end of the request to the response head; 0 means no limit. A timeout that a handler sets for a request replaces
   * it, and covers the response body too.
   */
  requestTimeoutMs: number
  /** Time without progress of a body, as in HTTP/1.1. */
  bodyIdleTimeoutMs: number
  /**
   * Rate limit on streams of a client that end by a reset (CVE-2023-44487, CVE-2025-8671): `resetBurst` at once and `resetsPerSecond` after
   * that. Above the limit, the connection accepts no new streams. Cancelling a request does not count if its response has begun or it is
   * `earlyResetMs` old.
   */
  resetBurst: number
  resetsPerSecond: number
  earlyResetMs: number
  /**
   * Most streams on a connection from the app to its own sidecar. Below this cap, the limit is the number of requests that the upstream
   * allows.
   */
  appStreams: number
  /** Bytes of a request body that are buffered until the response begins, to repeat a refused request. */
  replayBytes: number
  /** How long a request waits for a stream to its upstream before it is answered 503. */
  connectionWaitMs: number
  /** How long new streams are accepted after the first GOAWAY, which the client may not have received yet. */
  goawayGraceMs: number
}

export const defaultHttp2Limits: Readonly<Http2Limits> = {
  ...defaultWireLimits,
  targetBytes: 56 * 1024,
  methodBytes: 32,
  interimResponses: 16,
  interimFlood: 1000,
  prefaceTimeoutMs: 10_000,
  idleTimeoutMs: 300_000,
  requestTimeoutMs: 15_000,
  bodyIdleTimeoutMs: 300_000,
  resetBurst: 400,
  resetsPerSecond: 30,
  earlyResetMs: 1000,
  appStreams: 16_384,
  replayBytes: 64 * 1024,
  connectionWaitMs: 15_000,
  goawayGraceMs: 1000,
}

/** Limits of the connections that this proxy opens to an endpoint. */
export interface ChannelLimits {
  /** Streams on one connection. The server may allow fewer. */
  maxStreams: number
  /** Measures the link, and sends a PING on silent connections to an address with requests in progress. */
  probe: boolean
  /** How long a draining connection without streams waits for the server to close it, before this side does. */
  farewellMs: number
}

export const upstreamChannelLimits: Readonly<ChannelLimits> = {
  maxStreams: 128,
  probe: true,
  farewellMs: 5000,
}

/**
 * Limits for connections to the app, which gets no PINGs: it is on this machine, so its connections do not break silently, and gRPC servers
 * may refuse PINGs (`too_many_pings`).
 */
export const appChannelLimits: Readonly<ChannelLimits> = { ...upstreamChannelLimits, probe: false }
