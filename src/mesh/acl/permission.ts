/** A permission as a value, so that routes can declare it, streams can check it again, and denials can name it. */
import type { MeshError } from '../../lib/errors.ts'
import { denied, type Access, type Authorizer, type Resource } from './authorizer.ts'

export interface Permission {
  resource: Resource
  access: Access
  /** The name of the resource. With `all`: the prefix of the names. */
  name?: string
  /** `all`: for every name with the prefix. `any`: for at least one name. Undefined: for one name. */
  of?: 'all' | 'any'
  /** If set, the permission is enforced even in the ACL mode `report`, because it protects the ACL tokens themselves. */
  always?: true
}

export function isGranted(authorizer: Authorizer, { resource, access, name, of }: Permission): boolean {
  if (of === 'any') return authorizer.allowsAny(resource, access)
  return of === 'all' ? authorizer.allowsAll(resource, access, name) : authorizer.allows(resource, access, name)
}

/**
 * Returns the permissions that the callback `question` checks and that `authorizer` denies. The callback runs with a stand-in authorizer,
 * which allows everything and records what the real one would deny.
 */
export function missingPermissions(authorizer: Authorizer, question: (authorizer: Authorizer) => unknown): Permission[] {
  const missing: Permission[] = []
  const note = (isAllowed: boolean, permission: Permission) => {
    if (!isAllowed) missing.push(permission)
    return true
  }
  question({
    id: authorizer.id,
    allows: (resource, access, name) =>
      note(authorizer.allows(resource, access, name), { resource, access, ...(name !== undefined && { name }) }),
    allowsAll: (resource, access, name = '') => note(authorizer.allowsAll(resource, access, name), { resource, access, name, of: 'all' }),
    allowsAny: (resource, access) => note(authorizer.allowsAny(resource, access), { resource, access, of: 'any' }),
  })
  return missing
}

export function refusalOf(accessorId: string, { resource, access, name = '', of }: Permission): MeshError {
  const about = of === 'any' ? `any ${resource}` : of === 'all' && name === '' ? `all ${plural(resource)}` : name
  return denied({ accessorId, resource, access, ...(about !== '' && { name: about }) })
}

function plural(resource: Resource): string {
  return resource === 'identity' ? 'identities' : resource === 'query' ? 'queries' : `${resource}s`
}
