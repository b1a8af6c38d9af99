/** The part of `unshare` for callers of the own cluster. Their intentions stay as they are, so that a lift restores the former terms. */
import { mayImport } from '../../../mesh/authorization/imports.ts'
import { storedImportsOf } from '../../state/catalog/tables/stored-imports.ts'
import { MeshError } from '../../../lib/errors.ts'
import { advise } from '../../../lib/text/advice.ts'
import { callerText } from '../../../mesh/access/access-text.ts'
import type { OpenAccess } from '../../../mesh/access/open-access.ts'
import { PartnerAccess } from '../../../mesh/access/partner-access.ts'
import { type AccessContext, type Caller, sourcesFrom } from '../../../mesh/authorization/effective-access.ts'
import { isSameName } from '../../../mesh/names/service-name.ts'
import type { Revocation } from '../../../mesh/revocation/revocation.ts'
import { shareCall } from '../../../mesh/access/revoked-shares.ts'
import { isShared } from '../../../wire/sharing/imports.ts'
import type { ChangeView } from '../../state/catalog/entries/change-view.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import { importRows } from './import-rows.ts'
import type { SharingView } from './sharing-view.ts'

interface LocalRequest {
  /** Empty for all services. */
  services: readonly string[]
  callers: readonly Caller[]
}

/** A caller is revoked if it may call the service, or if an intention names it. Any other name is probably a typo. */
export function revokedLocalCalls(
  { services, callers }: LocalRequest,
  view: ChangeView,
  tables: Tables,
  context: AccessContext,
): Revocation[] {
  const access = new PartnerAccess(view, context).direct
  const isKnown = (caller: Caller, service: string) =>
    access.of(caller, service).requests !== 'none' ||
    sourcesFrom(view.intentions(service), caller).some(each => isSameName(each.name, caller.name))
  const all = () => ['*', ...tables.configEntries('service-intentions').value.map(each => each.name)]
  return callers.flatMap(caller => {
    if (caller.name === '*') throw new MeshError('bad-request', 'name one caller of this cluster, such as default/web')
    return (services.length > 0 ? services : ['*'])
      .filter(service => (service === '*' ? all() : [service]).some(each => isKnown(caller, each)))
      .map(service => ({ ...shareCall(service, caller), isOverriding: true }))
  })
}

/** Lists the other local services to which the callers' sidecars route their calls, and which still accept them. */
export function stillRouted({ services, callers }: LocalRequest, view: SharingView, context: AccessContext): OpenAccess[] {
  const access = new PartnerAccess(view.access.entries, context)
  return services.flatMap(service =>
    access.otherTargets(service).flatMap(target =>
      callers
        .filter(caller => access.direct.of(caller, target).requests !== 'none')
        .map(caller => ({
          Text: `${callerText(caller)} can still call ${service}, where a route sends its calls to ${view.mayRead(target) ? target : 'another service'}.`,
          ...(view.mayRead(target)
            ? advise('To end it', [
                'isthmus',
                'unshare',
                target,
                '--with',
                `${caller.partition ?? view.tables.partitionName}/${caller.name}`,
              ])
            : { Advice: '' }),
        })),
    ),
  )
}

/** Lists what the callers may call in peers. Those decide by their own intentions, also when a call fails over to them. */
export function openInPeers({ services, callers }: LocalRequest, view: SharingView): OpenAccess[] {
  const names = callers.flatMap(each => (each.partition ? [] : each.name))
  const targets = services.flatMap(name => [
    name,
    ...Object.values(view.access.entries.chain?.(name)?.targets ?? {}).map(each => each.service),
  ])
  const isConcerned = (service: string) => services.length === 0 || targets.some(each => each === '*' || isSameName(each, service))
  const rows =
    names.length === 0 ? [] : importRows(view.tables).filter(row => row.Peer !== '*' && isShared(row) && isConcerned(row.Service))
  return names.flatMap(name => {
    const own = rows.filter(row => row.Caller === name)
    const byWildcard = rows.filter(row => row.Caller === '*' && !own.some(each => each.Service === row.Service && each.Peer === row.Peer))
    return [...own, ...byWildcard]
      .filter(row => mayImport(storedImportsOf(row.Peer, view.tables), name, row.Service, row.Peer))
      .map(({ Service, Peer }) => ({
        Text: `${name} can still call ${Service}@${Peer}.`,
        ...advise('To end it', ['isthmus', 'unimport', `${Service}@${Peer}`, '--for', name]),
      }))
  })
}
