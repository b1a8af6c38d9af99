/** Adds the flags that name an agent to the commands in an advice, so that they can be pasted. */

/** Stops where a config entry begins. */
export function withFlags(advice: string, flags: string): string {
  const command =
    /\bisthmus (?:peering (?:read|establish|offboard)|sidecar|gateway|share|unshare|evict|force-leave|intention create|join-token (?:revoke|reinstate)|acl token reinstate)\b/g
  return advice.replace(/^.*?(?=\{"|$)/s, head => head.replace(command, found => `${found}${flags}`))
}
