/**
 * Builds the access report of a request: which proxies have applied its changes, what partners gain and lose, and which access stays open.
 * The audit writer collects the committed changes for every route (apis/http/attributed.ts), so a new endpoint that changes config entries, peerings
 * or tokens gets a report without any code of its own.
 */
import { subjectOf } from '../../../mesh/apply/history.ts'
import { advise } from '../../../lib/text/advice.ts'
import { listed } from '../../../lib/text/listed.ts'
import { mapInSlices } from '../../../lib/time/slices.ts'
import { managementAuthorizer } from '../../../mesh/acl/authorizer.ts'
import type { AclToken } from '../../../mesh/acl/records.ts'
import { withChangedPeers } from '../../../mesh/config/changed-peers.ts'
import type { ExportedServices } from '../../../mesh/config/config-entry.ts'
import { envoyRevocationNote } from '../../../mesh/config/envoy-limits.ts'
import type { ImportedServices } from '../../../mesh/config/imported-services.ts'
import type { ServiceIntentions } from '../../../mesh/config/intention-entry.ts'
import { partitionOf } from '../../../mesh/names/partition-name.ts'
import { namesExportedTo, isExportedToPeer } from '../../../mesh/routing/exported.ts'
import type { StoredPeering } from '../../../mesh/peering/peering.ts'
import { shortened, type AccessReport } from '../../../wire/sharing/access-report.ts'
import { currentActor, type CommittedChange } from '../../lib/actor.ts'
import type { JoinToken } from '../../mesh/members/join-tokens.ts'
import type { Unconfirmed } from '../../mesh/traffic/confirm-change.ts'
import { confirmRestriction } from '../../mesh/traffic/open-restrictions.ts'
import type { AccessRequest } from './request.ts'
import { joinTokenAccess, tokenAccess, unreachedAgents } from './credentials.ts'
import { ImportChange } from './imports.ts'
import { accessRules, exportsOf } from './rules.ts'
import {
  accessOf,
  accessOfPeer,
  changedRules,
  dormantAccess,
  isLocal,
  revokedRules,
  rulesOf,
  type AccessRules,
  type OpenAccess,
} from '../../../mesh/access/open-access.ts'
import { originKey } from '../../../mesh/authorization/effective-access.ts'
import { namesLeadingTo } from '../../state/catalog/entries/chains.ts'
import { sharingSource, sourceWithProxies, viewerOf, partsOf } from './sharing-source.ts'
import { accessDeciding, effectLists, effectsOfChanges, changedPeerings } from '../../mesh/sharing/effects.ts'
import { hasProxies, proxiesOfName, proxiesOfSettings, unionOf, type Concerned } from '../../mesh/sharing/enforcing-proxies.ts'
import { sharingView } from '../../mesh/sharing/sharing-view.ts'
import { asEnforced, revocationsAround } from '../../mesh/sharing/enforced-changes.ts'

/** Maximum length of a report in a response body. */
const maxLength = 32 * 1024

/** Facts that a handler adds to the report, beyond its audited changes. */
export interface Known {
  /** Peers whose remaining access the report must list. */
  peers?: readonly string[]
  concerned?: Concerned
  /** Services whose sidecars must confirm, because their app or their ports have changed. */
  services?: readonly string[]
  /** True if the request has closed a port, which no audited change shows. */
  hasClosed?: boolean
}

/** Reports on the changes that this request has committed since the previous call. Returns undefined if they do not affect access. */
export async function reportAccess(call: AccessRequest, known?: Known): Promise<AccessReport | undefined> {
  const committed =
    currentActor()
      ?.changes?.splice(0)
      .filter(each => partitionOf(each.partition) === call.partition) ?? []
  if (!known && committed.length === 0) return undefined
  const revocations = revocationsAround(committed, call.unfiltered)
  const changes = asEnforced(committed, call.unfiltered, revocations)
  const of = <T>(...kinds: string[]) => changes.filter(each => kinds.includes(each.kind)) as (CommittedChange & { before?: T; after?: T })[]
  const ofChangedPeers = <T>(kind: string) =>
    of<T>(kind).map(each => withChangedPeers<T | undefined, T | undefined>(each.before, each.after))
  const intentions = ofChangedPeers<ServiceIntentions>('service-intentions')
  const exports = ofChangedPeers<ExportedServices>('exported-services')
  const imports = of<ImportedServices>('imported-services')
  const consent = new ImportChange(imports, call.unfiltered.configEntries('imported-services').value, revocations)
  const peers = of<StoredPeering>('peering').flatMap(({ before, after }) => (before && !after ? before.name : []))
  const tokens = of<AclToken>('token', 'login').flatMap(({ before, after }) => (before ? { before, after } : []))
  const joinTokens = of<JoinToken>('join-token').flatMap(({ before, after }) => (before && !after ? before : []))
  const [deciding, peerings] = [accessDeciding(changes), changedPeerings(changes)]
  const changesPermissions = tokens.length > 0 || of('policy', 'role').some(each => each.before)
  const view = sharingView(sharingSource(call))
  const settings = changes.map(each => proxiesOfSettings(each, view)).filter(hasProxies)
  if (!known && !changesPermissions && consent.isEmpty && [deciding, settings, [...peerings], joinTokens].every(each => each.length === 0))
    return undefined

  const { agent, unfiltered: tables } = call
  const by = viewerOf(call)
  const [before, after] = [rulesOf(intentions.map(([old]) => old)), rulesOf(intentions.map(([, next]) => next))]
  const [exportedBefore, exportedAfter] = [exports.flatMap(([old]) => exportsOf(old)), exports.flatMap(([, next]) => exportsOf(next))]
  const stillExported = new Set(exportedAfter.map(({ service, to }) => `${service} ${originKey(to)}`))
  const unexported = exportedBefore.filter(({ service, to }) => !stillExported.has(`${service} ${originKey(to)}`))
  const wasExported = new Set(exportedBefore.map(({ service, to }) => `${service} ${originKey(to)}`))
  const reexported = exportedAfter.filter(({ service, to }) => to.peer && !wasExported.has(`${service} ${originKey(to)}`))
  const ofDeleted = peers.flatMap(peer => [...namesExportedTo(tables.configEntry('exported-services', call.partition).value, peer)])
  const changed = [...changedRules(before, after), ...changedRules(after, before)]
  const revoked = revokedRules(before, after, revocations[0])

  const called = [...intentions.map(([old, next]) => (old ?? next)!.name), ...(known?.concerned?.services ?? [])]
  const exported = tables.configEntry('exported-services', call.partition).value
  const concerned = unionOf([
    {
      services: [...consent.callers, ...unexported.map(each => each.service), ...ofDeleted, ...(known?.services ?? [])],
      meshGateways:
        exports.length + peers.length > 0 || changed.some(each => !isLocal(each.source)) || known?.concerned?.meshGateways === true,
      ofImports: !consent.isEmpty,
    },
    ...called.map(name => proxiesOfName(name, view)),
    ...settings,
  ])
  const [all, visible] = [managementAuthorizer, by].map(each => accessRules(tables, agent, each)) as [AccessRules, AccessRules]
  // Mesh gateways refuse a peer to which a service is not exported, whatever the service's sidecars do.
  const isCutAtGateways =
    !known?.concerned &&
    !known?.services &&
    consent.isEmpty &&
    intentions.length + unexported.length + peers.length > 0 &&
    changed.every(({ service, source }) => source.peer && (peers.includes(source.peer) || !all.isExported(service, source)))
  const narrowed = [
    ...changedRules(after, before).filter(each => each.source.action !== 'deny'),
    ...revoked.filter(each => after.includes(each)),
  ]
  const mayRevoke = narrowed.length + unexported.length + peers.length > 0
  // The terms of a new caller override a wildcard or the default policy, unless its peer could not reach the service before.
  const hasTerms = changed.some(
    ({ service, source }) =>
      (source.permissions ?? source.limits) && !reexported.some(each => each.service === service && each.to.peer === source.peer),
  )
  const replacesKeys = known?.concerned !== undefined && changes.some(each => each.before)
  const mayRestrict = mayRevoke || hasTerms || consent.mayRestrict || settings.length > 0 || replacesKeys || known?.hasClosed
  const masked = isCutAtGateways ? changed.map(({ service, source }) => ({ service, peer: source.peer! })) : undefined
  const restriction = mayRestrict ? { name: nameOfChanges(committed), masked } : undefined
  const withStopped = revoked.length + unexported.length + peers.length > 0 || !consent.isEmpty
  const { confirmed, unconfirmed, envoys, streams } = hasProxies(concerned)
    ? await confirmRestriction(partsOf(call), { ...concerned, withStopped }, by, call.signal, restriction)
    : { confirmed: 0, unconfirmed: [], envoys: [], streams: [] }
  const leading = deciding.flatMap(({ kind, name }) => (kind === 'exported-services' ? reexported.map(each => each.service) : name))
  const sharing = await sourceWithProxies(
    call,
    leading.includes('*') ? undefined : (await mapInSlices(leading, name => namesLeadingTo(tables, name).value)).flat(),
  )
  const effects = effectLists(await effectsOfChanges(deciding, sharing, peerings))
  const origins = [...revoked.map(each => each.source), ...unexported.map(each => each.to)]
  const affected = new Set([...origins.flatMap(each => each.peer || []), ...(known?.peers ?? [])].filter(each => !peers.includes(each)))
  const ofRevoked = await mapInSlices(revoked, ({ service, source }) =>
    [
      service,
      ...(source.peer ? view.access.otherTargets(service).filter(each => isExportedToPeer(exported, each, source.peer!)) : []),
    ].flatMap(each => accessOf(source, each, visible)),
  )
  const dormant = await mapInSlices(unexported, ({ service, to }) => dormantAccess(to, service, visible))
  const ofPeers = await mapInSlices(affected, peer => accessOfPeer(peer, concerned.services, visible))
  const undoneBy = currentActor()?.undoneBy
  const open = [
    ...(undoneBy ? [{ Text: 'this change lasts only until the Kubernetes API is available again.', Advice: undoneBy }] : []),
    ...consent.open(streams),
    ...ofRevoked.flat(),
    ...dormant.flat(),
    ...ofPeers.flat(),
    ...peers.flatMap(peer => leftoversOf(peer, all)),
    ...(unconfirmed.some(each => each.lacking === 'sidecar') ? reexported.map(staleCallers) : []),
    ...(mayRevoke && envoys.some(each => each.kind === 'sidecar')
      ? [{ Text: envoyRevocationNote, Advice: 'To end them now, restart that Envoy.' }]
      : []),
    ...(tokens.length > 0 ? await tokenAccess(call, tokens, visible) : []),
    ...(await Promise.all(joinTokens.map(each => joinTokenAccess(call, each)))).flat(),
  ]
  const agents = changesPermissions ? unreachedAgents(call) : []
  // An Envoy gateway keeps its open connections.
  const isCut = isCutAtGateways && !envoys.some(each => each.kind === 'mesh-gateway')
  return reportOf(confirmed, [...unconfirmed, ...agents], open, isCut, {
    ...effects,
    Refused: [...consent.refused(streams, by), ...effects.Refused],
  })
}

/** Returns the operation with the services or peers that it has changed, such as `unshare api`. */
function nameOfChanges(changes: readonly CommittedChange[]): string {
  const named = changes.filter(each => each.kind !== 'exported-services')
  const names = named.flatMap(({ kind, before, after }) => {
    const { name, id } = (before ?? after) as { name?: string; id: string }
    const revoked = kind === 'revocation' && subjectOf(id)
    return (revoked ? (revoked.kind === 'share' ? revoked.service : revoked.peer) : name) ?? []
  })
  return `${currentActor()?.operation} ${listed([...new Set(names)], 3)}`.trim()
}

export function reportOf(
  Confirmed: number,
  unconfirmed: readonly Unconfirmed[],
  open: readonly OpenAccess[],
  isCutAtGateways = false,
  { Refused = [], ...effects }: Pick<AccessReport, 'Refused' | 'Allowed' | 'Notes'> = {},
): AccessReport {
  const IsEnforced = !unconfirmed.some(({ lacking }) => lacking === 'gateway' || (lacking === 'sidecar' && !isCutAtGateways))
  const distinct = (items: readonly OpenAccess[]) => [
    ...new Map(
      items.map(({ Text, Advice, Command, Commands }) => [
        Text,
        { Text, Advice, ...(Command && { Command }), ...(Commands && { Commands }) },
      ]),
    ).values(),
  ]
  return shortened(
    { IsEnforced, Confirmed, Unconfirmed: distinct(unconfirmed), Open: distinct(open), Refused: distinct(Refused), ...effects, Omitted: 0 },
    maxLength,
  )
}

/**
 * Warns about a service that is exported again. While it was not exported, the gateways refused the peer, but now a sidecar with outdated
 * intentions may admit the peer's callers.
 */
function staleCallers({ service, to }: { service: string; to: { peer?: string | undefined } }): OpenAccess {
  return {
    Text: `a sidecar of ${service} that has not confirmed may admit callers of ${to.peer} whose access was revoked while it was cut off.`,
    ...advise('Reconnect or stop it. Until then, to end it', ['isthmus', 'unshare', service, '--peer', to.peer!]),
  }
}

function leftoversOf(peer: string, rules: AccessRules): OpenAccess[] {
  if (!rules.isExported('*', { peer }) && !rulesOf(rules.intentions).some(each => each.source.peer === peer)) return []
  const Text = `the exports and intentions for ${peer} stay, and apply again if that partner returns.`
  return [{ Text, ...advise('To end it', ['isthmus', 'peering', 'offboard', '--name', peer]) }]
}
