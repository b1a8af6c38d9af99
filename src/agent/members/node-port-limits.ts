/** The timeouts and size limits of the node port. */
export const nodePortLimits = {
  handshakeTimeoutMs: 30_000,
  /** For an agent without a certificate: the time for everything it has to say. */
  joinTimeoutMs: 15_000,
  /** Connections of nodes. Another one is refused with the reason. */
  agents: 10_000,
  /** Connections without the certificate of a node. */
  unauthenticated: 2000,
  /** Agents ping every two seconds. A host that vanishes closes nothing, so its connection is ended after this silence. */
  silentMs: 5000,
  /** Connections from before a root was dropped are closed after this time. */
  droppedRootGraceMs: 15_000,
  /** Requests and tunnels of one agent at a time. */
  streams: 1024,
  joinBytes: 64 * 1024,
  callBytes: 8 * 1024 * 1024,
  windowBytes: 1024 * 1024,
} as const
