/**
 * Callbacks that observe the callers of a sidecar. The methods run for each request or connection, so they must be cheap and must not
 * throw.
 */
import type { Decision } from '../../mesh/authorization/authorize.ts'

export interface CallerObserver {
  decided(callerUri: string, decision: Decision): void
  /** Called for a connection that was made to a port of the app instead of the sidecar's public port. */
  plaintext(remoteAddress: string | undefined, port: number, isRefused: boolean): void
}
