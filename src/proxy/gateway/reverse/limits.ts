/** The limits and times of reverse sessions. Their pings are in link/timing.ts. */
import type { MuxLimits } from '../../mux/limits.ts'

export const reverseLimits = {
  /**
   * Sessions that a gateway dials to each gateway of the peer. Services are spread over the sessions, so that TCP divides the bandwidth
   * between services. While the link is quiet, one is enough.
   */
  sessionsPerGateway: 4,
  /** Maximum number of sessions that a gateway accepts from one peer. */
  sessionsPerPeer: 256,
  /** Maximum number of streams on all sessions of one peer at a gateway: in total, and for one service. */
  streamsPerPeer: 4096,
  streamsPerService: 2048,
  /** Timeout for connecting, including the TLS handshake. */
  connectMs: 5000,
  /** A handshake that has waited this long is dropped. A gateway that serves diallers who are about to give up never catches up. */
  queueMs: 2500,
  /** A draining gateway asks its quiet peers within this time to dial again. Calls to them wait for that. */
  spreadMs: 15_000,
  /** Interval between dials while a gateway of the peer does not answer. The kernel would retransmit a lost SYN too late. */
  redialMs: 250,
  /** This long after the last call, or without an answer, the interval grows to `idleRedialMs`. After refusals, it grows to `slowRedialMs`. */
  eagerMs: 55_000,
  idleRedialMs: 5000,
  slowRedialMs: 10_000,
  /**
   * A session whose frames queue for longer than this gets new connections only if all others are slower, because the TLS handshake of a
   * new connection would incur that delay several times.
   */
  lagMs: 500,
  /** Sessions to a gateway that the peer no longer lists stay open for this time, so that the callers of that gateway can leave first. */
  retireMs: 15_000,
  /**
   * A connection waits up to `awaitMs` for a session, but only within `plannedMs` after the gateway started or received a GOAWAY. It also
   * waits if a quiet session was lost, or a ping is overdue for less than `connectMs`. Otherwise, it is refused at once.
   */
  awaitMs: 2000,
  plannedMs: 10_000,
  /** A gateway that has started expects a peer's first session within `firstSessionMs`, plus `handshakeMs` for each of its peers. */
  firstSessionMs: 7000,
  handshakeMs: 25,
  /** Interval of the probes that dial the peer directly. A probe times out after `probeMs` plus `probeRtts` round trips. */
  probeEveryMs: 10_000,
  /** Replaces `probeEveryMs` while the peer is called over its sessions, and those are quiet. */
  quietProbeEveryMs: 300_000,
  probeMs: 2000,
  probeRtts: 4,
  /** Consecutive failed probes after which a directly reachable peer counts as unreachable. */
  probeFailures: 2,
  /** Interval of the timer that checks the timeouts above. */
  tickMs: 250,
}

export const sessionLimits: Partial<MuxLimits> = { maxStreams: 2048, unusedMs: Infinity }
