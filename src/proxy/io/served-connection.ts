/** Controls a connection that is being served, without knowing its protocol. */
import type { ProofChannel } from './proof-channel.ts'

export interface ServedConnection {
  /**
   * True if only the end of the connection marks the end of the data that the client is receiving. Such a connection must be aborted with a
   * reset.
   */
  readonly isUnframed?: boolean
  /** True if an HTTP connection has no request in flight. */
  readonly isIdle?: boolean
  /** Bytes of an incomplete or waiting request that were read from the client and not forwarded yet. */
  readonly bufferedBytes?: number
  /** Set if the protocol can carry proofs of renewed certificates. */
  readonly proofs?: ProofChannel | undefined
  /** Authorizes open requests and tunnels again, and closes those that are no longer allowed. Called when the plan has changed. */
  reauthorize(): void
  /** Asks the client to send further requests on another connection. */
  drain(): void
  /** Closes a drained connection once it has no request. Needed for protocols that cannot tell an idle client of a drain. */
  closeWhenIdle?(): void
}
