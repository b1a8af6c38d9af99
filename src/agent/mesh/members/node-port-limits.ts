/** The timeouts and size limits of the node port. */
export const nodePortLimits = {
  handshakeTimeoutMs: 30_000,
  /** The total time that an agent without a certificate has to join. */
  joinTimeoutMs: 15_000,
  /** Maximum number of node connections. A further one is refused with the reason. */
  agents: 10_000,
  /** Maximum number of connections without a node certificate. */
  unauthenticated: 2000,
  /** A connection that is silent for this long is closed, because a vanished host does not close it. Agents ping every two seconds. */
  silentMs: 5000,
  /** When a CA root is dropped as compromised, the connections that are open then are closed after this time. */
  droppedRootGraceMs: 15_000,
  /** Maximum number of concurrent requests and tunnels of one agent. */
  streams: 1024,
  joinBytes: 64 * 1024,
  callBytes: 8 * 1024 * 1024,
  windowBytes: 1024 * 1024,
} as const
