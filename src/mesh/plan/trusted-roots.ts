/**
 * Compiles the `roots` resources of a snapshot. Each realm (a trust domain and partition) has one owner: every realm of the local trust
 * domain belongs to this cluster, and a realm that two peers claim belongs to neither. A hub has roots for a thousand peers, so each
 * version is derived from the previous one.
 */
import { withoutCommonEnds } from '../../lib/collections/json-versions.ts'
import { changedKeys, patched } from '../../lib/collections/map-versions.ts'
import { defaultPartition, partitionNameProblem, partitionOf } from '../names/partition-name.ts'
import { realmOf } from '../names/spiffe.ts'
import { names, type Roots, type Self } from '../snapshot/snapshot.ts'

/** The CA roots of the local cluster, which are valid for all its partitions, or those of a peer, valid for its exported partition. */
export interface RootsPlan {
  trustDomain: string
  /**
   * The trust domain and partition that these roots verify, written like the prefix of a SPIFFE ID. For the local cluster, just the trust
   * domain.
   */
  realm: string
  /** Name of the peer; empty for the local cluster. */
  peer: string
  /** The partition that the peer exports from. Never empty. */
  exportedPartition: string
  pems: readonly string[]
  /** Absent unless certificates are revoked. */
  revoked?: Roots['revoked']
  version: string
}

export interface TrustedRoots {
  /** All roots in the snapshot, including refused ones, by resource name. */
  offered: ReadonlyMap<string, RootsPlan>
  /** The well-formed roots that claim each realm. */
  claims: ReadonlyMap<string, readonly RootsPlan[]>
  /** The roots that are the only ones to claim their realm, by realm. */
  accepted: ReadonlyMap<string, RootsPlan>
  /** Why roots are refused, by resource name. */
  problems: ReadonlyMap<string, string>
}

/** `before` must be of the same local `trustDomain`. `changed` has the names of the resources that differ from those of `before`. */
export function compileRoots(
  before: TrustedRoots | undefined,
  changed: readonly string[],
  resourceOf: (name: string) => { version: string; value: Roots } | undefined,
  trustDomain: string,
): TrustedRoots {
  const offered = patched(before?.offered, changed, name => planOf(name, resourceOf(name)))
  const plansIn = (all: TrustedRoots['offered'] | undefined) => changed.flatMap(name => all?.get(name) ?? [])
  const [removed, added] = [new Set(plansIn(before?.offered)), new Map<string, RootsPlan[]>()]
  for (const plan of plansIn(offered))
    if (ownProblem(plan, trustDomain) === undefined) added.set(plan.realm, [...(added.get(plan.realm) ?? []), plan])
  const realms = [...Array.from(removed, plan => plan.realm), ...added.keys()]
  const claims = patched(before?.claims, realms, realm => {
    const all = [...(before?.claims.get(realm) ?? []).filter(plan => !removed.has(plan)), ...(added.get(realm) ?? [])]
    return all.length > 0 ? all : undefined
  })
  const accepted = patched(before?.accepted, realms, realm => (claims.get(realm)?.length === 1 ? claims.get(realm)![0] : undefined))
  const rivals = [...new Set(realms)].flatMap(realm => claims.get(realm) ?? []).map(nameOf)
  const problems = patched(before?.problems, [...changed, ...rivals], name => {
    const plan = offered.get(name)
    if (plan === undefined || accepted.get(plan.realm) === plan) return undefined
    return `roots ${name}: ${ownProblem(plan, trustDomain) ?? `the trust domain ${plan.realm} is claimed by several peers`}: refused`
  })
  return { offered, claims, accepted, problems }
}

/** Returns a peer's roots if they are accepted. The empty name stands for the local cluster. */
export function rootsOf({ offered, accepted }: TrustedRoots, peer: string): RootsPlan | undefined {
  const plan = offered.get(peer || names.localRoots)
  return plan?.peer === peer && accepted.get(plan.realm) === plan ? plan : undefined
}

/** The roots for a sidecar's callers, by realm: those of its own partition, and of the partitions and peers that may call it. */
export function inboundRootsOf(
  self: Self,
  roots: TrustedRoots,
  before: { self: Self; roots: TrustedRoots; inbound: ReadonlyMap<string, RootsPlan> } | undefined,
): ReadonlyMap<string, RootsPlan> {
  const changedPeers = withoutCommonEnds(before?.self.inboundPeers ?? [], self.inboundPeers).flat()
  const local = localRealms(self)
  const realms = [
    ...local,
    ...(before ? localRealms(before.self) : []),
    ...changedKeys(before?.roots.accepted, roots.accepted),
    ...changedPeers.flatMap(peer => roots.offered.get(peer)?.realm ?? []),
  ]
  // For a few realms, searching the list costs less than building a set.
  const peers = realms.length > 32 ? new Set(self.inboundPeers) : { has: (peer: string) => self.inboundPeers.includes(peer) }
  return patched(before?.inbound, realms, realm => {
    if (local.includes(realm)) return rootsOf(roots, '')
    const plan = roots.accepted.get(realm)
    return plan?.peer && peers.has(plan.peer) ? plan : undefined
  })
}

function localRealms({ trustDomain, partition, inboundPartitions = [] }: Self): string[] {
  return [partitionOf(partition), ...inboundPartitions].map(each => realmOf(trustDomain, each))
}

function nameOf(plan: RootsPlan): string {
  return plan.peer || names.localRoots
}

function planOf(name: string, resource: { version: string; value: Roots } | undefined): RootsPlan | undefined {
  if (resource === undefined) return undefined
  const { trustDomain, pems, revoked } = resource.value
  const isLocal = name === names.localRoots
  const exportedPartition = isLocal ? defaultPartition : partitionOf(resource.value.exportedPartition)
  const realm = realmOf(trustDomain, exportedPartition)
  return {
    trustDomain,
    realm,
    peer: isLocal ? '' : name,
    exportedPartition,
    pems,
    ...(revoked?.length && { revoked }),
    version: resource.version,
  }
}

/** Why the roots are refused, whatever other roots claim. */
function ownProblem({ peer, trustDomain, exportedPartition }: RootsPlan, localTrustDomain: string): string | undefined {
  const isLocal = peer === ''
  if (isLocal !== (trustDomain === localTrustDomain))
    return `the trust domain ${trustDomain} is ${isLocal ? 'not that' : 'that'} of this cluster`
  const isMalformed = trustDomain.includes('/') || partitionNameProblem(exportedPartition) !== undefined
  return isMalformed ? 'the trust domain or the exported partition is malformed' : undefined
}
