/** All limits of a connection pool, and their defaults. */
import { linkProfiles, type LinkProfile } from '../link/timing.ts'

export interface PoolLimits {
  link: LinkProfile
  /** Idle timeout of a connection that carries one request at a time, and of a stream of a multiplexed connection. */
  idleMs: number
  idleMultiplexedMs: number
  /** How long a connection is avoided after it reported an unreachable app. Other connections to the address may lead to other instances. */
  avoidMs: number
  /**
   * Age at which a connection accepts no more requests. Each connection subtracts a random jitter of up to 20 %, so that they do not all
   * close at once.
   */
  maxAgeMs: number
  /** Most idle connections to one address. */
  maxIdle: number
  /** Number of waiting requests that one dial to a new address is expected to serve. Further requests open another connection. */
  expectedRequests: number
  /** Concurrent requests per multiplexed connection above which another connection is opened. */
  busyRequests: number
  /** Most multiplexed connections to one address, including those that are being opened. */
  maxConnections: number
  /** Most requests that may wait for a connection. One more fails. */
  maxWaiting: number
  /** Delay of the next attempt after an extra connection could not be opened. */
  retryMs: number
  /** How long a draining connection still counts as open, so that a gateway sees it close before its replacement arrives. */
  leavingMs: number
  /** An address from which something arrived within this time is reachable, even if one of its connections is silent. */
  heardMs: number
  /** For this time after the last request, one connection to each gateway stays open. A missing one is dialed at most every `rewarmMs`. */
  warmMs: number
  rewarmMs: number
}

export const poolLimits: Readonly<PoolLimits> = {
  link: linkProfiles.sidecar,
  maxAgeMs: 300_000,
  /** This is shorter than the server's idle timeout, so that the server seldom closes a connection just as a request is sent. */
  idleMs: 30_000,
  idleMultiplexedMs: 60_000,
  maxIdle: 1024,
  expectedRequests: 128,
  busyRequests: 128,
  maxConnections: 32,
  maxWaiting: Infinity,
  retryMs: 1000,
  avoidMs: 5000,
  leavingMs: 1000,
  heardMs: 1500,
  warmMs: 1_800_000,
  rewarmMs: 10_000,
}

export const gatewayPoolLimits: Readonly<Partial<PoolLimits>> = { link: linkProfiles.sidecarToGateway }
