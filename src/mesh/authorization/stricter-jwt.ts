/** Compares the JWT requirements of a called name with those of the service that its calls are routed to. */
import { isSameJson } from '../../lib/collections/same-json.ts'
import type { JwtRequirement } from '../config/intention-entry.ts'
import type { Intentions } from '../snapshot/snapshot.ts'

type Source = Intentions['sources'][number]

/** True if `atTarget` accepts no request without the tokens that `called` requires of it. */
export function keepsJwt(called: Source, atTarget: Source, editsRequests: boolean): boolean {
  const allowing = ({ permissions = [] }: Source) => permissions.filter(each => each.action === 'allow')
  const hasSamePermissions = !editsRequests && isSameJson(called.permissions, atTarget.permissions)
  const required = [called, ...(hasSamePermissions ? [] : allowing(called))].flatMap(each => each.jwt ?? [])
  if (called.audit || [called, ...allowing(called)].every(each => !each.jwt)) return true
  const isRequiredByEachPermission = (wanted: JwtRequirement) =>
    Boolean(atTarget.permissions?.length) && allowing(atTarget).every(each => implies(each.jwt, wanted))
  return !atTarget.audit && required.every(wanted => implies(atTarget.jwt, wanted) || isRequiredByEachPermission(wanted))
}

/** True if every token that meets `given` also meets `wanted`. */
function implies(given: JwtRequirement | undefined, wanted: JwtRequirement): boolean {
  const meetsWanted = ({ name, verifyClaims = [] }: JwtRequirement['providers'][number]) =>
    wanted.providers.some(
      each => each.name === name && (each.verifyClaims ?? []).every(claim => verifyClaims.some(other => isSameJson(claim, other))),
    )
  return given?.providers.every(meetsWanted) === true
}
