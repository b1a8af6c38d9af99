/**
 * Names of services, nodes and config entries are case-insensitive. Use these functions for every lookup and comparison. Identities in
 * certificates are compared exactly, so a name in another case gives no access. An intention source that denies, however, ignores case, so
 * that callers cannot evade it.
 */

/** The key for storing and finding a name; equal for all its spellings. */
export function nameKey(name: string): string {
  return name.toLowerCase()
}

export function isSameName(a: string, b: string): boolean {
  return a === b || nameKey(a) === nameKey(b)
}

/** Suffix of a sidecar's default name and ID, and of the name under which a mesh service is exported to a peer. */
export const sidecarSuffix = '-sidecar-proxy'

export function sidecarId(serviceId: string): string {
  return `${serviceId}${sidecarSuffix}`
}

/** The source of an intention. */
export interface NamedSource {
  name: string
  precedence: number
  action?: string | undefined
  permissions?: readonly unknown[] | undefined
}

/**
 * Selects the intention source that applies to a caller. `sources` are those whose name equals the caller's when case is ignored. Returns
 * undefined if none applies, so that the caller is treated as if no source named it. `isOpen` is true if such unnamed callers are allowed
 * every request.
 */
export function decidingSource<T extends NamedSource>(caller: string, sources: readonly T[], isOpen: boolean): T | undefined {
  const strictness = ({ name, action, permissions = [] }: T) =>
    name === caller ? 3 : permissions.length > 0 ? Number(isOpen) : action === 'allow' ? 0 : 2
  return sources.filter(each => strictness(each) > 0).toSorted((a, b) => b.precedence - a.precedence || strictness(b) - strictness(a))[0]
}

/** Formats a service for messages: `api`, `api@west` for a peer's, or `team/default/api` for one in a partition. */
export function shown({ service, peer, partition }: { service: string; peer: string; partition?: string | undefined }): string {
  if (partition) return `${partition}/default/${service}`
  return peer === '' ? service : `${service}@${peer}`
}

/** Key in an instance's `Meta` that gives the instance its own name (sharing/share-members.ts). A pod uses the pod's name. */
export const memberMeta = 'member'

/** Consul's rule for local names of peers. */
export const peerNamePattern = /^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$/

/** A placeholder service name, used in `why` queries where the caller does not matter. */
export const someCaller = 'isthmus-check'
