/** Why a cluster refuses a peering token or an invitation. It tells the cause only to a caller that has the token's secret. */

export const tokenRefusals = ['expired', 'used', 'replaced'] as const
export type TokenRefusal = (typeof tokenRefusals)[number]

/** `cause` is undefined if the peering was deleted there, or if the inviter names no cause, as Consul does. */
export function tokenRefusalText(cause: string | undefined, inviter: string): string {
  if (cause === 'expired') return `The invitation has expired. Ask ${inviter} for a new one.`
  if (cause === 'used') return `The invitation has been used already. If that was not you, tell ${inviter}. Ask for a new one.`
  if (cause === 'replaced') return `The invitation was replaced by a newer one. Use the latest that ${inviter} has sent.`
  return `The invitation was withdrawn, or is no longer valid. Ask ${inviter} for a new one.`
}
