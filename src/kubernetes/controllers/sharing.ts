/**
 * Applies Share, Import and PeerPolicy resources. A share is an export plus an intention for a peer's caller. The config entries of a Share
 * are computed by the same function that `isthmus share` uses.
 */
import { plainText } from '../../lib/text/advice.ts'
import { putRecord } from '../../agent/state/catalog/commit.ts'
import { keys } from '../../agent/state/catalog/keys.ts'
import { MeshError } from '../../lib/errors.ts'
import { claimsOf } from '../../mesh/sharing/claims.ts'
import { itemKey, itemsOf } from '../../mesh/sharing/entry-items.ts'
import { entryNotes } from '../../mesh/validation/entry-notes.ts'
import { expiryText, grantsAccess, type PeerCaller, type ShareEntries } from '../../mesh/sharing/shares.ts'
import { isSuspended } from '../../mesh/sharing/suspension.ts'
import type { SharePeriod } from '../../mesh/catalog/kubernetes.ts'
import { hostHeaderMeta } from '../../mesh/match/host-rewrite.ts'
import { protocolOf } from '../../mesh/config/protocol.ts'
import type { CustomResource } from '../api/objects.ts'
import type { ResourceKind } from '../resources/kinds.ts'
import type { Part } from '../resources/merge.ts'
import { nameNotes } from '../resources/name-notes.ts'
import { importsOf, policyNotes, policyOf, shareOf, type ShareDefinition } from '../resources/sharing-specs.ts'
import { isOperators, notesSource, operatorsOnly } from '../resources/status.ts'
import { withExpiry, type EntryParts, type Plan, type Planning } from './entry-parts.ts'
import { policyRefusal } from './peer-rules.ts'
import type { Scope } from './work-queue.ts'
import { shareNotes } from '../../agent/mesh/sharing/share-notes.ts'
import { demandHttp, demandReachableByGuests } from '../../agent/mesh/sharing/share-request.ts'
import { refuseWideningException, share } from '../../mesh/access/share.ts'
import { sharingView } from '../../agent/mesh/sharing/sharing-view.ts'

export function applySharing(scope: Scope, parts: EntryParts, kind: ResourceKind, resource: CustomResource): Promise<string[]> {
  const apply = (define: () => Promise<Plan>) => parts.apply(kind, resource, define)
  if (kind.kind === 'Share') return apply(() => defineShare(scope, resource)).then(notes => [...notes, ...notesOfShare(scope, resource)])
  if (kind.kind === 'Import') return apply(() => defineImport(scope, resource)).then(notes => [...notes, ...notesOfImport(scope, resource)])
  return apply(async () => definePolicy(scope, resource)).then(() => policyNotes(resource))
}

async function defineShare(scope: Scope, resource: CustomResource): Promise<Plan> {
  const { cluster, parts } = scope
  const definition = shareOf(resource)
  const { services, callers, members, terms, forMs } = definition
  const allowed = callers.filter(({ peer }) => !policyRefusal(cluster, resource.metadata.namespace!, 'shareFrom', peer))
  if (allowed.length > 0) {
    await claimNames(scope, resource, [...services, ...members])
    const remedy = 'set "protocol: http" in its ServiceDefaults'
    demandReachableByGuests({ services, callers: allowed, members }, parts.tables, remedy)
    demandHttp({ ...terms, services }, parts.tables, remedy)
  }
  if (forMs !== undefined) for (const service of services) for (const caller of allowed) await startPeriod(scope, service, caller, forMs)
  return planning => {
    const plans = services.flatMap(service => callers.map(caller => planShare(scope, planning, service, caller, definition)))
    return { parts: plans.flatMap(each => each.parts), problems: plans.flatMap(each => each.problems ?? []) }
  }
}

/**
 * Stores the expiry time of a Share that sets a duration in `spec.for`. Reapplying the Share does not extend the time; only a different
 * duration starts a new period.
 */
async function startPeriod(
  { parts: { tables, catalog } }: Scope,
  service: string,
  { name, peer }: PeerCaller,
  forMs: number,
): Promise<void> {
  const suspension = tables.suspensions().value.find(each => each.peer === peer)
  if (isSuspended(suspension, service) || tables.sharePeriod(peer, service, name)?.forMs === forMs) return
  const period: SharePeriod = { forMs, expiresAt: new Date(Date.now() + forMs).toISOString().replace(/\.\d+/, '') }
  await catalog.change({ ops: [putRecord(keys.sharePeriod(peer, service, name), period)] })
}

function planShare(scope: Scope, planning: Planning, service: string, caller: PeerCaller, definition: ShareDefinition): ReturnType<Plan> {
  const { tables, configEntries } = scope.parts
  const { view, rules, fits } = planning
  const { terms, members, forMs } = definition
  const refusal = rules.shareRefusal(service, caller.peer)
  if (refusal !== undefined) return { parts: [], problems: [refusal] }
  const period = forMs === undefined ? undefined : tables.sharePeriod(caller.peer, service, caller.name)
  if (period?.forMs !== forMs) throw new MeshError('conflict', 'the share was resumed or allowed at the same time; retrying')
  const expiresAt = period?.expiresAt ?? terms.expiresAt
  refuseWideningException(view, service, caller, terms)
  const entries = share(withoutShares(scope, view, members), [service], [caller], { ...terms, members, expiresAt })
  const problems: string[] = []
  const parts = entries.map((given): Part => {
    const entry = configEntries.validated(given)
    const { kind, name } = entry
    if (entry.kind === 'service-intentions') {
      const source = withExpiry(entry.sources[0]!, view.intentions(service))
      if (!grantsAccess(source)) problems.push(`${expiryText(entry, source)}; to renew it, set another spec.for, or a later spec.until`)
      return { kind, name, items: [{ type: 'source', source }] }
    }
    const items = itemsOf(entry).filter(item => {
      if (item.type === 'settings') return members.includes(name)
      return item.type === 'meta'
        ? name === service && kind === 'service-defaults' && item.name === hostHeaderMeta
        : item.type === 'export' || (item.type === 'member' && members.includes(item.name))
    })
    return { kind, name, items }
  })
  // Write the export only if the intention takes effect. With the export alone, the default intention policy would decide on the peer's
  // calls.
  const isInEffect = problems.length === 0 && fits(parts.find(each => each.kind === 'service-intentions')!)
  return { parts: parts.filter(each => isInEffect || each.kind !== 'exported-services'), problems }
}

/** Returns a view of the config entries without the items of existing shares, so that `share` returns every item that this Share needs. */
function withoutShares({ parts: { tables } }: Scope, view: Planning['view'], members: readonly string[]): ShareEntries {
  const global = tables.configEntry('proxy-defaults', 'global').value
  const defaults = (name: string) => {
    const entry = view.entry('service-defaults', name)
    const claim = claimsOf(entry)[itemKey({ type: 'settings', fields: {} })]
    const isOfShares = members.includes(name) && claim && !claim.isOfCommand && claim.by.every(each => each.startsWith('share/'))
    return entry && !isOfShares ? { ...entry, meta: undefined } : undefined
  }
  return { ...view, exports: undefined, intentions: () => undefined, defaults, protocol: name => protocolOf(defaults(name), global) }
}

function notesOfShare(scope: Scope, resource: CustomResource): string[] {
  const definition = shareOf(resource)
  const { services, callers } = definition
  if (services.length === 0) return ['spec.with or spec.services is empty, so nothing is shared']
  const { others, traffic } = scope.cluster.agent
  const mayHaveEnvoys = others !== undefined || traffic.reports.hasEnvoys
  const entries = services.flatMap(service => {
    const entry = scope.parts.tables.configEntry('service-intentions', service).value
    return entry
      ? { ...entry, sources: entry.sources.filter(({ name, peer }) => callers.some(each => each.name === name && each.peer === peer)) }
      : []
  })
  const ends = entries.flatMap(({ sources }) => sources.flatMap(each => (each.expiresAt ? `expires at ${each.expiresAt}` : [])))
  const notes = [...ends, ...entries.flatMap(each => entryNotes(each, { mayHaveEnvoys }))]
  return [
    ...new Set([
      ...notes,
      ...shareNotes(definition, sharingView(notesSource(scope)), scope.parts.tables).map(plainText),
      ...nameNotes(
        scope,
        resource,
        services,
        callers.map(each => each.peer),
      ),
    ]),
  ]
}

async function defineImport(scope: Scope, resource: CustomResource): Promise<Plan> {
  const entries = importsOf(resource)
  const refusalOf = (peer: string) => policyRefusal(scope.cluster, resource.metadata.namespace!, 'importInto', peer)
  const allowed = entries.filter(each => !refusalOf(each.name))
  const services = allowed.flatMap(each => each.services)
  if (!isOperators(scope, resource) && services.some(each => each.hosts))
    throw new MeshError(
      'permission-denied',
      `${operatorsOnly(scope, 'spec.hosts').message}, or name the peer's service with a Service of the type ExternalName`,
    )
  await claimNames(
    scope,
    resource,
    services.flatMap(each => each.callers),
  )
  const parts = allowed.map((entry): Part => {
    const items = itemsOf(scope.parts.configEntries.validated(entry)).filter(each => each.type === 'import' && (each.caller ?? each.host))
    return { kind: entry.kind, name: entry.name, items, keepsEntry: true }
  })
  return () => ({ parts, problems: entries.flatMap(each => refusalOf(each.name) ?? []) })
}

function notesOfImport(scope: Scope, resource: CustomResource): string[] {
  const entries = importsOf(resource)
  const callers = entries.flatMap(({ services }) => services.flatMap(each => each.callers))
  return [
    ...new Set(entries.flatMap(each => entryNotes(each))),
    ...nameNotes(
      scope,
      resource,
      callers,
      entries.map(each => each.name),
    ),
  ]
}

/**
 * A PeerPolicy with `importInto` creates an empty imported-services entry for the peer. Once that entry exists, only the calls that it
 * lists are allowed. If the first Import created it instead, that one namespace would suddenly cut off the callers in all other namespaces.
 */
function definePolicy(scope: Scope, resource: CustomResource): Plan {
  if (!isOperators(scope, resource)) throw operatorsOnly(scope, 'a PeerPolicy')
  const { peer, importInto = [] } = policyOf(resource)
  return () => ({ parts: importInto.length > 0 ? [{ kind: 'imported-services', name: peer, items: [], keepsEntry: true }] : [] })
}

/**
 * Claims the service names for the resource's namespace, and throws if it cannot own them. A namespace may share only its own services, and
 * import only for its own callers.
 */
async function claimNames(scope: Scope, resource: CustomResource, names: readonly string[]): Promise<void> {
  if (isOperators(scope, resource)) return
  const namespace = resource.metadata.namespace!
  if (names.includes('*')) throw operatorsOnly(scope, 'a resource for all services ("*")')
  await scope.cluster.meshNamespace(namespace)
  for (const name of new Set(names)) await scope.cluster.names.claim(name, namespace)
}
