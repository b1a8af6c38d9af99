/**
 * A gateway resets a connection that it refuses, and so does a firewall. To tell them apart, `isthmus why` and `isthmus check` offer this
 * ALPN protocol, and a gateway refuses such connections with a TLS alert. The alert is the same for all reasons, so it reveals no more than
 * the reset.
 */
export const probeProtocol = 'isthmus-probe'

/** A fatal `unrecognized_name` (RFC 6066, 3), and the code with which Node reports it. */
export const probeRefusal = { alert: Buffer.from([21, 3, 3, 0, 2, 2, 112]), code: /UNRECOGNIZED_NAME/ } as const
