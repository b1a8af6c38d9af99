/**
 * The permissions that a route needs. Permissions that follow from the path and the query are checked before the body is read, and again
 * afterwards, because the records that they refer to may have changed meanwhile.
 */
import { MeshError } from '../../../lib/errors.ts'
import type { Access, Resource } from '../../../mesh/acl/authorizer.ts'
import type { Permission } from '../../../mesh/acl/permission.ts'
import type { Caller } from '../../identity/acl/caller.ts'
import type { Call, RouteOptions } from './route.ts'
import type { CommonParts } from './parts.ts'

/** The parts of a request that are known before its body is read. */
export type Asked<Parts extends CommonParts = CommonParts> = Pick<
  Call<Parts>,
  'agent' | 'unfiltered' | 'query' | 'rest' | 'params' | 'origin' | 'header'
>

export type Needs<Parts extends CommonParts = CommonParts> =
  | { kind: 'permissions'; of: PermissionsOf<Parts> }
  /** No permission is checked: the response is built from ACL-filtered tables, so it holds only what the token may read. */
  | { kind: 'filtered' }
  /** The permissions depend on the body, so the handler must check them itself. */
  | { kind: 'handler'; what: string }
  | { kind: 'nothing'; why: string }

/** Returns the resource name for a permission. Undefined if the request names nothing that exists; the handler must then refuse it. */
type NameOf<Parts extends CommonParts = CommonParts> = (asked: Asked<Parts>) => string | undefined
type PermissionsOf<Parts extends CommonParts> = (asked: Asked<Parts>, caller: Caller) => readonly Permission[]

export const filtered: Needs = { kind: 'filtered' }
export const needsNothing = (why: string): Needs => ({ kind: 'nothing', why })
export const handlerDemands = (what: string): Needs => ({ kind: 'handler', what })
export const permissions = <Parts extends CommonParts = CommonParts>(of: PermissionsOf<Parts>): Needs<NoInfer<Parts>> => ({
  kind: 'permissions',
  of,
})

export function permission<Parts extends CommonParts = CommonParts>(
  resource: Resource,
  access: Access,
  nameOf?: NameOf<Parts>,
): Needs<NoInfer<Parts>> {
  if (nameOf === undefined) return permissions(() => [{ resource, access }])
  return permissions<Parts>(asked => {
    const name = nameOf(asked)
    return name === undefined ? [] : [{ resource, access, name }]
  })
}

/** Takes the resource name from the part of the path that `*` matched. */
export const named: NameOf = asked => asked.rest || undefined
export const ownNode: NameOf = asked => asked.agent.config.nodeName

/** Throws if the token is not known or lacks a permission that the route needs. */
export function demandNeeds<Parts extends CommonParts>(
  route: Pick<RouteOptions<Parts>, 'needs' | 'withoutServer' | 'onRefused'>,
  asked: Asked<Parts>,
  caller: Caller,
): void {
  const { needs, withoutServer } = route
  if (needs.kind === 'nothing') return
  try {
    caller.demandAll(needs.kind === 'permissions' ? needs.of(asked, caller) : [])
  } catch (error) {
    if (error instanceof MeshError && error.code !== 'unavailable') route.onRefused?.(asked)
    if (!withoutServer || !(error instanceof MeshError) || error.code !== 'unavailable') throw error
    throw new MeshError('unavailable', `${error.message}; ${withoutServer}`, { cause: error })
  }
}
