/** All limits and times of reverse sessions. */
import type { MuxLimits } from '../../mux/limits.ts'

export const reverseLimits = {
  /** Sessions that a gateway dials to each gateway of the peer. Services are spread over them, so that TCP shares the link between services. */
  sessionsPerGateway: 4,
  /** Most sessions that a gateway accepts from one peer. */
  sessionsPerPeer: 256,
  /** Most connections of one peer on all its sessions at a gateway, and of one of its services. */
  streamsPerPeer: 4096,
  streamsPerService: 2048,
  /** Time for a connection with its handshake. */
  connectMs: 5000,
  /** While a gateway of the peer does not answer, a new attempt begins so often: the system would repeat a lost one too late. */
  redialMs: 250,
  /** After so long without an answer, and after refusals, attempts become as rare as `slowRedialMs`. */
  eagerMs: 600_000,
  slowRedialMs: 10_000,
  /** A session whose ping is overdue for this time gets no new connections, and another one is dialled. */
  silentMs: 1250,
  /** A session on which frames wait for longer gets new connections only if all others are slower: a handshake has to pass it several times. */
  lagMs: 500,
  /** Sessions to a gateway that the peer no longer lists stay for this time: its callers leave first. */
  retireMs: 15_000,
  /** A connection waits so long for a session, within `plannedMs` after a start or an announced end. Otherwise it is refused at once. */
  awaitMs: 2000,
  plannedMs: 10_000,
  /** How often the direct way is tried, and for how long in addition to `probeRtts` round trips. */
  probeEveryMs: 10_000,
  probeMs: 2000,
  probeRtts: 4,
  /** Failures in a row after which a direct way that was open counts as closed. */
  probeFailures: 2,
  /** Interval of the checks above. */
  tickMs: 250,
}

const shared = { maxStreams: 2048, unusedMs: Infinity } as const

/**
 * Only the dialling side can learn that its public address has changed, by a reset for something that it sends: so it pings often. Its pings of an
 * idle session keep the entry in a NAT table.
 */
export const dialledSession: Partial<MuxLimits> = { ...shared, pingAfterMs: 250, unusedPingAfterMs: 5000 }
export const acceptedSession: Partial<MuxLimits> = { ...shared, pingAfterMs: 250, unusedPingAfterMs: 7500 }
