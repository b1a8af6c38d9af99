/** The timings of links: the limits that all roles have in common, and a profile for each role. README.md explains the states. */

export const linkLimits = {
  /** A ping is overdue after `overdueMs` plus `overdueRtts` round trips, which allows for one retransmission. */
  overdueMs: 150,
  overdueRtts: 3,
  /** Bounds for the RTT in that deadline: the value assumed before the first measurement, and the most that queueing may raise it to. */
  assumedRttMs: 300,
  maxQueuedRttMs: 1000,
  /** A link is stalled when a ping has been overdue for this time. With nothing in flight, it is then dead. */
  stalledAfterMs: 2500,
  /**
   * A link is congested if a ping takes `congestedMs` longer than the RTT. That lasts for `congestedForMs`, because a transfer refills the
   * queue in bursts.
   */
  congestedMs: 1000,
  congestedForMs: 10_000,
  /** The default for the longest network outage that in-flight requests survive. */
  outageToleranceMs: 30_000,
  /** The same for TCP connections within a cluster, which survive as long as under TCP keep-alive (lib/dial/keep-alive.ts). */
  localTcpToleranceMs: 75_000,
  /** A link becomes quiet after this time without calls or data. */
  quietMs: 60_000,
  /**
   * A gateway tells quiet sidecars from others by this gap between their pings. It must lie between `unusedPingMs` and `quietPingMs` of
   * `sidecarToGateway`, also in the partner's release.
   */
  burstGapMs: 15_000,
  /** The longest wait for a peer to replace a quiet reverse session that was lost. */
  redialWaitMs: 30_000,
  /** The RTT is measured this often while there is little traffic. */
  measureEveryMs: 10_000,
  /** If this many bytes were transferred around a ping, its measurement may include the link's own queue. */
  busyBytes: 64 * 1024,
  /** Received data is acknowledged after `acknowledgeBytes`, and at most once per RTT, which is clamped between the next two values. */
  acknowledgeBytes: 16 * 1024,
  acknowledgeMs: 150,
  maxAcknowledgeMs: 300,
  /** Most time that one gap between two checks counts as silence. A longer gap means that this process was paused. */
  maxCheckGapMs: 1000,
}

/** How one end watches its link. Each `PingMs` is the silence after which it sends a ping. */
export interface LinkProfile {
  /** Applies while a response is expected on this link or one beside it. */
  awaitedPingMs: number
  /** Applies while new TCP connections could go to another instance, so that few are sent to a host that has vanished. */
  failoverPingMs?: number
  /** The default for a link with open streams. */
  openPingMs: number
  /** The default for a link without streams. */
  unusedPingMs: number
  /** The minimum on a quiet link. It is below the idle timeouts of common load balancers and NATs. */
  quietPingMs: number
  /** Replaces `linkLimits.stalledAfterMs` for the state `stalled`. */
  stalledAfterMs?: number
  /** The link outlasts an outage even with nothing in flight, because the other end may have sent a request into the outage. */
  isAlwaysInFlight?: boolean
}

const sidecar = { awaitedPingMs: 200, openPingMs: 5000, unusedPingMs: Infinity, quietPingMs: 25_000 }
const reverse = { awaitedPingMs: 200, openPingMs: 250, stalledAfterMs: 1250 }

export const linkProfiles = {
  sidecar,
  /** Pings on unused links keep the entries of a NAT alive, and find a lost link before a request does. */
  sidecarToGateway: { ...sidecar, unusedPingMs: 10_000, failoverPingMs: 1000 },
  /** The client of a quiet link pings earlier, so that one ping serves both ends. */
  server: { ...sidecar, quietPingMs: 30_000, isAlwaysInFlight: true },
  /** Only the client watches an HTTP/2 connection. */
  http2Server: { awaitedPingMs: Infinity, openPingMs: Infinity, unusedPingMs: Infinity, quietPingMs: Infinity },
  /** The gateway behind NAT pings first, because only it can detect that its address has changed: its packet is answered with a reset. */
  reverseDialler: { ...reverse, unusedPingMs: 5000, quietPingMs: 14_000 },
  reverseAcceptor: { ...reverse, unusedPingMs: 7500, quietPingMs: 20_000 },
} satisfies Record<string, LinkProfile>
