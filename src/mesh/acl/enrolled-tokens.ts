/** The descriptions of the ACL tokens that hosts and workloads get when they join. */

export const enrolledDescription = (joinTokenId: string) => `enrolled with the join token ${joinTokenId}`

/** The description of a token that `isthmus up` creates. */
export function hostTokenDescription(user: string, joinedHost: string | undefined): string {
  return `${user} of "isthmus up"${joinedHost ? ` on ${joinedHost}` : ''}`
}
