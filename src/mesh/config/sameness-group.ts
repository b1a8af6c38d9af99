/**
 * Config entries of kind sameness-group: an ordered list of peers and partitions in which a service name means the same service. Other
 * entries name a group instead of its members. Use `membersOfGroup` for their order, because it applies `IncludeLocal`.
 */
import * as z from 'zod'
import { peerNamePattern } from '../names/service-name.ts'
import { otherPartition } from '../names/partition-name.ts'
import { indexes } from './entry-members.ts'
import { partitionProblem } from './entry-partition.ts'

export const maxGroupMembers = 1000

export const SamenessGroup = z.object({
  kind: z.literal('sameness-group'),
  name: z.string().default(''),
  /** Services without a resolver entry fail over to the members. At most one group of a partition sets this. */
  defaultForFailover: z.boolean().optional(),
  /** Makes the entry's own partition the first member. */
  includeLocal: z.boolean().optional(),
  members: z.array(z.object({ partition: z.string().optional(), peer: z.string().optional() })).default([]),
  ...indexes,
})
export type SamenessGroup = z.infer<typeof SamenessGroup>

/** A peer, or another partition of this cluster. Neither field is set for the group's own partition. */
export interface GroupMember {
  peer?: string | undefined
  partition?: string | undefined
}

const resolved = new WeakMap<SamenessGroup, readonly GroupMember[]>()

/** Returns the members in order of preference. `own` is the group's partition. A missing group has no members. */
export function membersOfGroup(group: SamenessGroup | undefined, own: string): readonly GroupMember[] {
  if (group === undefined) return []
  if (!resolved.has(group)) {
    const listed = [...(group.includeLocal ? [{}] : []), ...group.members.map(each => relativeMember(each, own))]
    resolved.set(group, [...new Map(listed.map(each => [memberKey(each), each])).values()])
  }
  return resolved.get(group)!
}

/** Returns the members of `group` that `other` lacks. */
export function membersOnlyIn(group: SamenessGroup | undefined, other: SamenessGroup | undefined, own: string): GroupMember[] {
  const known = new Set(membersOfGroup(other, own).map(memberKey))
  return membersOfGroup(group, own).filter(each => !known.has(memberKey(each)))
}

/** Orders the members for a lookup. The health of a silent peer is only the last known one, so such peers come last. */
export function silentLast<M extends GroupMember>(members: readonly M[], isSilent: (peer: string) => boolean): M[] {
  const silent = new Set(members.filter(({ peer }) => peer && isSilent(peer)))
  return [...members.filter(each => !silent.has(each)), ...silent]
}

export function memberKey({ peer, partition }: GroupMember): string {
  return peer || (partition ? `partition:${partition}` : '')
}

/** Returns the value that represents a group in a field for a peer's name. No peer can have such a name. */
export function groupAsPeer(name: string): string {
  return `group:${name}`
}

function relativeMember({ peer, partition: given }: GroupMember, own: string): GroupMember {
  const partition = otherPartition(given, own)
  return peer ? { peer } : partition ? { partition } : {}
}

/** A group may be empty, because `peering offboard` can remove its last member. */
export function checkSamenessGroup({ name, members }: SamenessGroup, own: string): string | undefined {
  if (name === '') return 'Name is required'
  // The name is a label in DNS queries.
  if (!peerNamePattern.test(name)) return `Name: ${JSON.stringify(name)} is invalid; ${nameRule}`
  if (members.length > maxGroupMembers) return `Members: a sameness group has at most ${maxGroupMembers} members; split it into several`
  const seen = new Set<string>()
  for (const [i, member] of members.entries()) {
    const key = memberKey(relativeMember(member, own))
    const problem = memberProblem(member) ?? (seen.has(key) ? `${member.peer || member.partition} is listed more than once` : undefined)
    if (problem !== undefined) return `Members[${i}]: ${problem}`
    seen.add(key)
  }
  return undefined
}

const nameRule = 'use up to 63 lower-case letters, digits and inner dashes'

function memberProblem({ peer, partition }: GroupMember): string | undefined {
  if (Boolean(peer) === Boolean(partition)) return 'set either Peer or Partition'
  if (peer) return peerNamePattern.test(peer) ? undefined : `${JSON.stringify(peer)} is not a peer name; ${nameRule}`
  return partitionProblem(partition)
}
