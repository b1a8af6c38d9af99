/** The interfaces that a connection pool's owner implements. Every pool has a dialer. Only the pool of an upstream has a circuit and endpoint health. */
import type { RequestAttempts } from '../../mesh/balance/request-attempts.ts'
import type { Endpoint } from '../../mesh/snapshot/snapshot.ts'
import type { ConnectFailure } from '../http1/request-handler.ts'
import type { ConnectionFacts, PooledConnection } from './pooled-connection.ts'

export type Opened<Stream> = { ok: true; stream: Stream; endpoint: Endpoint } | { ok: false; failure: ConnectFailure }

/** Chooses endpoints and opens connections. */
export interface PoolDialer<Lease, Stream> {
  /** Returns the endpoint for the next attempt of a request, or the reason why there is none. `fresh`: prefer another one than the last. */
  pick(attempts: RequestAttempts, fresh: boolean): Endpoint | ConnectFailure
  /**
   * Opens a connection to `first`, or to another endpoint if that one cannot be reached. An extra connection adds to those that `first`
   * already has, so it must not lead elsewhere.
   */
  dial(first: Endpoint, isExtra: boolean, hash: number | undefined): Promise<Opened<Stream>>
  connection(stream: Stream, facts: ConnectionFacts): PooledConnection<Lease>
}

/** Limits the connections and the waiting requests. */
export interface PoolCircuit {
  /**
   * Counts a connection that is about to be opened. Returns `later` if the limit is reached; the owner must then call `dialForWaiting` when
   * there is room. Returns a failure if no connection is allowed at all.
   */
  beginConnection(): 'begun' | 'later' | ConnectFailure
  /** Counts a waiting request until `endPending`. Returns a failure if the request may not wait. */
  beginPending(): ConnectFailure | undefined
  endPending(): void
}

/** Knows which endpoints work, and receives what the pool learns about them. */
export interface EndpointHealth {
  /** True if the endpoint was recently unreachable. Only a new connection shows whether it is back. */
  doubts(endpoint: Endpoint): boolean
  /** False if the control plane no longer lists the endpoint as healthy. A stalled connection to it is then not waited for. */
  isHealthy(endpoint: Endpoint): boolean
  /** Waits briefly for an endpoint to answer again after timeouts. Resolves with false if none does. */
  awaitReturn(): Promise<boolean>
  /** Called when a connection stops answering, before its requests are retried. The pool's `isHeard` says whether others still answer. */
  stalled(endpoint: Endpoint): void
  /** Called with true when every connection to the address has an overdue ping, and with false when that is no longer so. */
  silent(address: string, isSilent: boolean): void
  /** Called periodically while the pool has connections. */
  checked(): void
}

export const unlimited: PoolCircuit = { beginConnection: () => 'begun', beginPending: () => undefined, endPending() {} }

export const alwaysHealthy: EndpointHealth = {
  doubts: () => false,
  isHealthy: () => true,
  awaitReturn: () => Promise.resolve(false),
  stalled() {},
  silent() {},
  checked() {},
}
