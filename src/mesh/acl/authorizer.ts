/**
 * An authorizer decides what a token may do. It uses precompiled rules and does not allocate, so it can be called for every record of a
 * list. It is immutable: a token whose policies change gets a new authorizer.
 */
import { MeshError } from '../../lib/errors.ts'

/** The resources that ACL rules cover. The first five have no names; `intention` is the `intentions` field of `service` rules. */
export const resources = [
  'acl',
  'keyring',
  'mesh',
  'operator',
  'peering',
  'agent',
  'event',
  'identity',
  'intention',
  'key',
  'node',
  'query',
  'service',
  'session',
] as const
export type Resource = (typeof resources)[number]

/** The access that a request can need. Each level includes the ones before it; `list` applies to keys only. */
export type Access = 'read' | 'list' | 'write'

/** The access level that a rule can set. */
export type AccessLevel = Access | 'deny'

export interface Authorizer {
  /** Equal for two authorizers that make the same decisions. Caches of filtered responses use it as a key. */
  readonly id: string
  /** Authorizes access to one resource. The intention `*` may be read if any intention may be read, and written if all may be written. */
  allows(resource: Resource, access: Access, name?: string): boolean
  /**
   * Authorizes access to every name that begins with `prefix`, whether it exists or not, as for a recursive delete. An empty prefix means,
   * for example, all services or all nodes.
   */
  allowsAll(resource: Resource, access: Access, prefix?: string): boolean
  /** True if access is allowed to at least one name, whether it exists or not. Used for calls that need write permission for any service. */
  allowsAny(resource: Resource, access: Access): boolean
  /** Lists the token's rules for longer prefixes and for exact names, which would override a rule for `prefix`. */
  rulesWithin?(resource: Resource, prefix: string): { name: string; isPrefix: boolean }[]
}

/** Allows everything. Used for the policy global-management, and for every request while ACLs are off. */
export const managementAuthorizer: Authorizer = {
  id: 'management',
  allows: () => true,
  allowsAll: () => true,
  allowsAny: () => true,
}

export const denyAllAuthorizer: Authorizer = {
  id: 'deny-all',
  allows: () => false,
  allowsAll: () => false,
  allowsAny: () => false,
}

/** Returns an authorizer that allows whatever either of the two allows. */
export function eitherOf(a: Authorizer, b: Authorizer): Authorizer {
  return {
    id: `${a.id} or ${b.id}`,
    allows: (resource, access, name) => a.allows(resource, access, name) || b.allows(resource, access, name),
    allowsAll: (resource, access, prefix) => a.allowsAll(resource, access, prefix) || b.allowsAll(resource, access, prefix),
    allowsAny: (resource, access) => a.allowsAny(resource, access) || b.allowsAny(resource, access),
  }
}

/**
 * Whether a token may read the services or nodes that a peer exports to this cluster. No rule can name them. They are readable for a token
 * that may write any service, and for one that may read all services (or all nodes) of this cluster.
 */
export function allowsImported(authorizer: Authorizer, resource: 'service' | 'node'): boolean {
  return authorizer.allowsAll(resource, 'read') || authorizer.allowsAny('service', 'write')
}

/** Accessor ID of the anonymous token, which applies to requests without a token. */
export const anonymousAccessorId = '00000000-0000-0000-0000-000000000002'

/** A permission that a request needed and its token lacked. */
export interface Denial {
  accessorId: string
  resource: Resource
  access: Access
  /** Name of the resource; absent for resources without names. For `allowsAll` and `allowsAny` it is like `all services` or `any service`. */
  name?: string
}

/** Formats a denial in the words that Consul's clients expect. The text names the accessor ID, never the secret. */
export function describe({ accessorId, resource, access, name = '' }: Denial): string {
  const anonymous = accessorId === anonymousAccessorId
  const who = anonymous ? 'anonymous token' : `token with AccessorID '${accessorId}'`
  const what = `${who} lacks permission '${resource}:${access}'${name === '' ? '' : ` on ${JSON.stringify(name)}`}`
  const hint = anonymous ? '. The anonymous token is used implicitly when a request does not specify a token.' : ''
  return `Permission denied: ${what}${hint}`
}

export function denied(denial: Denial): MeshError {
  return new MeshError('permission-denied', describe(denial), denial.accessorId === anonymousAccessorId ? { reason: 'token-required' } : {})
}
