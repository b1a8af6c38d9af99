/** Controls a connection that is being served, without knowing its protocol. */
export interface ServedConnection {
  /** After a change of the plan: authorizes open requests and tunnels again, and closes those that are no longer allowed. */
  reauthorize(): void
  /** Asks the client to send further requests on another connection. */
  drain(): void
  /** For protocols in which a drained client is told nothing before its next request. */
  closeIfIdle?(): void
}
