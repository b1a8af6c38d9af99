/**
 * What a token may do. An authorizer answers from data that was compiled before, without allocating, so that every record of a listing can be
 * asked for. It is immutable: a token whose policies change gets another one.
 */
import { MeshError } from '../../lib/errors.ts'

/** What a rule can be about. The first five have no names; `intention` is the `intentions` member of `service` rules. */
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

/** What a request can need. Each one includes those before it; `list` is asked for keys only. */
export type Access = 'read' | 'list' | 'write'

/** What a rule can say. */
export type AccessLevel = Access | 'deny'

export interface Authorizer {
  /** Equal for two authorizers that decide alike: the key for caches of filtered answers. */
  readonly id: string
  /** One thing. An intention of `*` is read where any may be read, and written where all may be written. */
  allows(resource: Resource, access: Access, name?: string): boolean
  /** Every name that begins with `prefix`, whether it exists or not: recursive deletes; with an empty prefix "all services", "all nodes". */
  allowsAll(resource: Resource, access: Access, prefix?: string): boolean
  /** At least one name, whether it exists or not: for calls that need write permission for any service. */
  allowsAny(resource: Resource, access: Access): boolean
}

/** Allows everything: the policy global-management, and every request while access control lists are off. */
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

/** Allows what either one allows. */
export function eitherOf(a: Authorizer, b: Authorizer): Authorizer {
  return {
    id: `${a.id} or ${b.id}`,
    allows: (resource, access, name) => a.allows(resource, access, name) || b.allows(resource, access, name),
    allowsAll: (resource, access, prefix) => a.allowsAll(resource, access, prefix) || b.allowsAll(resource, access, prefix),
    allowsAny: (resource, access) => a.allowsAny(resource, access) || b.allowsAny(resource, access),
  }
}

/**
 * Whether services or nodes that a peer exports to this cluster may be read. No rule names them: they are for tokens of a service (one that
 * may write any), and for those that may read all services or nodes of this cluster.
 */
export function allowsImported(authorizer: Authorizer, resource: 'service' | 'node'): boolean {
  return authorizer.allowsAll(resource, 'read') || authorizer.allowsAny('service', 'write')
}

/** The accessor of the token that a request without a token has. */
export const anonymousAccessorId = '00000000-0000-0000-0000-000000000002'

/** A decision that went against a request. */
export interface Denial {
  accessorId: string
  resource: Resource
  access: Access
  /** Absent for resources without names. For a question about all or any: `all services`, `any service`. */
  name?: string
}

/** The text that clients of Consul know. It names the accessor, never the secret. */
export function describe({ accessorId, resource, access, name = '' }: Denial): string {
  const anonymous = accessorId === anonymousAccessorId
  const who = anonymous ? 'anonymous token' : `token with AccessorID '${accessorId}'`
  const what = `${who} lacks permission '${resource}:${access}'${name === '' ? '' : ` on ${JSON.stringify(name)}`}`
  const hint = anonymous ? '. The anonymous token is used implicitly when a request does not specify a token.' : ''
  return `Permission denied: ${what}${hint}`
}

export function denied(denial: Denial): MeshError {
  return new MeshError('permission-denied', describe(denial))
}
