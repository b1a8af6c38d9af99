/** The two ways of calls between peers, and the setting that forbids one of them. */

/** How calls reach a cluster: at the addresses of its gateways, or over the sessions that those have dialled to the callers' gateways. */
export const peerWays = ['direct', 'reverse'] as const
export type PeerWay = (typeof peerWays)[number]

/** Most gateways of a peer that are dialled or probed. */
export const maxReverseGateways = 16

/** What the cluster that made the token tells the other one. */
export interface GatewayOffer {
  /** `host:port` of each of its gateways. */
  gateways: string[]
  /** Of its calls to the other one. */
  way: PeerWay
}

export const reverseKey = 'isthmus_reverse_sessions'

/** Unless `Config` of proxy-defaults turns them off for the cluster. */
export function allowsReverse(defaults: { config?: Record<string, unknown> | undefined } | undefined): boolean {
  const value = defaults?.config?.[reverseKey]
  return value !== false && value !== 'false'
}
