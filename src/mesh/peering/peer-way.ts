/**
 * Calls reach a peer either directly or over reverse sessions, which a gateway behind NAT opens to receive calls. This file also has the
 * setting that forbids reverse sessions.
 */

/**
 * How calls reach a cluster: at its gateways' addresses (`direct`), or over sessions that its gateways opened to the callers' gateways
 * (`reverse`).
 */
export const peerWays = ['direct', 'reverse'] as const
export type PeerWay = (typeof peerWays)[number]

/** Maximum number of a peer's gateways that are dialled or probed. */
export const maxReverseGateways = 16

/** Gateway information that the cluster which generated the peering token sends to the dialing cluster. */
export interface GatewayOffer {
  /** `host:port` of each of the sender's gateways. */
  gateways: string[]
  /** How the sender's calls reach the dialing cluster. */
  way: PeerWay
}

export const reverseKey = 'isthmus_reverse_sessions'

/** True unless `Config` of proxy-defaults turns reverse sessions off for the cluster. */
export function allowsReverse(defaults: { config?: Record<string, unknown> | undefined } | undefined): boolean {
  const value = defaults?.config?.[reverseKey]
  return value !== false && value !== 'false'
}
