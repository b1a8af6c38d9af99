/**
 * Names of services, nodes and config entries are case-insensitive. Use these functions for every lookup and comparison. Identities in
 * certificates are compared exactly, so another spelling gives no access. A source that denies, however, applies to every spelling, so that
 * callers cannot evade it.
 */

/** The key for storing and finding a name; equal for all its spellings. */
export function nameKey(name: string): string {
  return name.toLowerCase()
}

export function isSameName(a: string, b: string): boolean {
  return a === b || nameKey(a) === nameKey(b)
}

/** Ends the name and the id of a sidecar that has none of its own, and the name under which a mesh service is exported to a peer. */
export const sidecarSuffix = '-sidecar-proxy'

export function sidecarId(serviceId: string): string {
  return `${serviceId}${sidecarSuffix}`
}

/** The source of an intention. */
export interface NamedSource {
  name: string
  precedence: number
  action: string | undefined
  permissions: readonly unknown[] | undefined
}

/**
 * Selects the source that applies to a caller from those with its name in any spelling. Undefined: the caller counts as unnamed. `isOpen`
 * tells whether unnamed callers may connect for any request.
 */
export function decidingSource<T extends NamedSource>(caller: string, sources: readonly T[], isOpen: boolean): T | undefined {
  const strictness = ({ name, action, permissions = [] }: T) =>
    name === caller ? 3 : permissions.length > 0 ? Number(isOpen) : action === 'allow' ? 0 : 2
  return sources.filter(each => strictness(each) > 0).toSorted((a, b) => b.precedence - a.precedence || strictness(b) - strictness(a))[0]
}

/** `api`, `api@west`. */
export function shown({ service, peer, partition }: { service: string; peer: string; partition?: string | undefined }): string {
  if (partition) return `${partition}/default/${service}`
  return peer === '' ? service : `${service}@${peer}`
}

/** The key in the `Meta` of an instance that gives it a name of its own (sharing/share-members.ts). A pod has its own name. */
export const memberMeta = 'member'

/** Consul's rule for local names of peers. */
export const peerNamePattern = /^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$/
