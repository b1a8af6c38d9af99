/** Every limit of a connection pool, named and with its default. */
import type { ConnectionLimits } from '../../mesh/balance/pooled-connection.ts'

export interface PoolLimits extends ConnectionLimits {
  /** Age at which a connection takes no more requests; each one's own is up to 20 % less, so that they do not all end at once. */
  maxAgeMs: number
  /** Idle connections to one address. */
  maxIdle: number
  /** Requests that a connection to an address that was never reached is expected to carry; the others that wait open their own. */
  expectedRequests: number
  /** Requests at a time on a multiplexed connection, above which another one is opened. */
  busyRequests: number
  /** Multiplexed connections to one address, those that are being opened included. */
  maxConnections: number
  /** Requests that wait for a connection; one more fails. */
  maxWaiting: number
  /** After a connection could not be opened beside others: how long until the next attempt. */
  retryMs: number
  /** How long a draining connection counts as open: a gateway should see it leave before its successor comes. */
  leavingMs: number
  /** An address from which something arrived within this time is reachable, even if one of its connections is silent. */
  heardMs: number
  /** For this time after the last request, one connection to each gateway stays open. A missing one is dialed at most every `rewarmMs`. */
  warmMs: number
  rewarmMs: number
}

export const poolLimits: Readonly<PoolLimits> = {
  maxAgeMs: 300_000,
  /** Shorter than the idle time of the server on the other side, so that a connection is seldom closed under a request. */
  idleMs: 30_000,
  idleMultiplexedMs: 60_000,
  idlePingMs: Infinity,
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

/** For connections to gateways. Pings keep the entries of a NAT alive, and find a dead connection before a request does. */
export const gatewayPoolLimits: Readonly<Partial<PoolLimits>> = { idlePingMs: 10_000 }
/** For sessions that carry TCP connections. A spare one is opened when all are in use, so that a lost packet seldom delays more than one connection. */
export const tcpPoolLimits: Readonly<Partial<PoolLimits>> = { busyRequests: 1 }
