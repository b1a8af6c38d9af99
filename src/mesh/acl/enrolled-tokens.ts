/** The description of an ACL token from an enrolment begins with its join token. `evict` and `join-token revoke` find the token by that. */
const prefix = 'enrolled with the join token '

export const enrolledDescription = (joinTokenId: string) => prefix + joinTokenId

/** Returns the id of the join token that a description names. */
export function joinTokenOf(description: string): string | undefined {
  return description.startsWith(prefix) ? description.slice(prefix.length).split(',')[0] : undefined
}

/** Returns the description to store when a token is updated. It keeps naming the join token. */
export function updatedDescription(current: string, wanted: string): string {
  const id = joinTokenOf(current)
  if (id === undefined || joinTokenOf(wanted) === id) return wanted
  return wanted === '' ? enrolledDescription(id) : `${enrolledDescription(id)}, ${wanted}`
}
