/**
 * `evict` and `join-token revoke` find ACL tokens by their join token and their joined host. Earlier releases store and read both only in
 * the description, so it names them too, and is read if a token lacks the field.
 */
import type { AclToken } from './records.ts'

const prefix = 'enrolled with the join token '

export const enrolledDescription = (joinTokenId: string) => prefix + joinTokenId

/** The description of a token that `isthmus up` creates. */
export function hostTokenDescription(user: string, joinedHost: string | undefined): string {
  return `${user} of "isthmus up"${joinedHost ? ` on ${joinedHost}` : ''}`
}

export function joinTokenOf({ joinTokenId, description }: Pick<AclToken, 'joinTokenId' | 'description'>): string | undefined {
  return joinTokenId ?? (description.startsWith(prefix) ? description.slice(prefix.length).split(',')[0] : undefined)
}

export function joinedHostOf({ joinedHost, description }: Pick<AclToken, 'joinedHost' | 'description'>): string | undefined {
  return joinedHost ?? / of "isthmus up" on (\S+)$/.exec(description)?.[1]
}

/** Returns the description to store when a token is updated. It keeps naming the join token, for servers of earlier releases. */
export function updatedDescription(current: AclToken, wanted: string): string {
  const id = joinTokenOf(current)
  if (id === undefined || joinTokenOf({ description: wanted }) === id) return wanted
  return wanted === '' ? enrolledDescription(id) : `${enrolledDescription(id)}, ${wanted}`
}
