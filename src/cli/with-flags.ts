/** Adds connection flags such as --http-addr to the `isthmus` commands in a message, so that the user can paste and run them. */

/** Leaves the text from the first JSON object onwards unchanged, because that is a config entry. */
export function withFlags(advice: string, flags: string): string {
  const command =
    /\bisthmus (?:peering (?:read|establish|offboard)|sidecar|gateway|share|unshare|evict|force-leave|intention create|join-token (?:revoke|reinstate)|acl token reinstate)\b/g
  return advice.replace(/^.*?(?=\{"|$)/s, head => head.replace(command, found => `${found}${flags}`))
}
