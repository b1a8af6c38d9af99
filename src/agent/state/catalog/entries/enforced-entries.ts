/** Refuses a config entry whose write would leave a restriction unenforced (mesh/validation/unenforced.ts). */
import { MeshError } from '../../../../lib/errors.ts'
import type { ConfigEntry } from '../../../../mesh/config/config-entry.ts'
import type { ApiGateway } from '../../../../mesh/config/gateway-entry.ts'
import { type JwtProvider, unchosenAudience } from '../../../../mesh/config/jwt-provider.ts'
import { refusalText } from '../../../../mesh/catalog/unenforced-extension.ts'
import { unboundGuard, unenforcedSetting } from '../../../../mesh/validation/unenforced.ts'
import { isParent } from '../../../../mesh/edge/binding.ts'
import type { EntryTables } from './changed-tables.ts'

/** `after` includes the changes that are made together with this one. */
export function refuseUnenforced(next: ConfigEntry, stored: EntryTables, after: EntryTables): void {
  const found =
    unenforcedSetting(next) ?? (next.kind === 'http-route' ? unboundGuard(next, after.configEntries('api-gateway').value) : undefined)
  if (found) throw new MeshError('invalid', refusalText(found))
  if (next.kind === 'api-gateway') refuseUnbinding(next, stored, after)
  if (next.kind === 'jwt-provider') refuseAnyAudience(next, stored.configEntry('jwt-provider', next.name).value)
}

/** A stored provider without audiences may still be changed, so that its keys can be rotated. */
function refuseAnyAudience(next: JwtProvider, stored: JwtProvider | undefined): void {
  const found = unchosenAudience(next)
  if (found && (!stored || stored.audiences?.length)) throw new MeshError('invalid', `${found.text}; ${found.advice}`)
}

/**
 * Throws if the change of a gateway would detach an HTTP route that requires a JWT, because other routes would then get its requests. A
 * route that is already detached does not block the change. When the first gateway is written, all existing routes are checked against it.
 */
function refuseUnbinding(next: ApiGateway, stored: EntryTables, after: EntryTables): void {
  const current = stored.configEntry('api-gateway', next.name).value
  const isFirst = stored.configEntries('api-gateway').value.length === 0
  for (const route of after.configEntries('http-route').value) {
    const here = isFirst ? route : { ...route, parents: route.parents?.filter(each => isParent(each, next)) ?? [] }
    if ((!isFirst && !here.parents?.length) || (current && unboundGuard(here, [current]))) continue
    const found = unboundGuard(here, after.configEntries('api-gateway').value)
    if (found)
      throw new MeshError(
        'invalid',
        refusalText({ text: `http-route/${route.name}: ${found.text}`, advice: 'change or delete that route first' }),
      )
  }
}
