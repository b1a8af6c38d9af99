/**
 * Lists shares with their effective access. There is a row for each intention of a peer's caller, and for each caller that reaches an
 * exported name through the intentions of a route's target. For a call, the most specific row applies.
 */
import { entrySetOf } from '../../state/catalog/entries/changed-tables.ts'
import { commandsIn, plainText } from '../../../lib/text/advice.ts'
import { compareText } from '../../../lib/collections/order.ts'
import { runAtOnce, runInSlices } from '../../../lib/time/slices.ts'
import type { EntrySet } from '../../../mesh/validation/entry-set.ts'
import { chainNames } from '../../state/catalog/entries/chains.ts'
import { Tables } from '../../state/catalog/tables/tables.ts'
import { type SharingSource, type SharingView, sharingView, storedEntries } from './sharing-view.ts'
import { RowCache } from './row-cache.ts'
import type { Authorizer } from '../../../mesh/acl/authorizer.ts'
import { isReadable, passingText } from '../../../mesh/access/access-text.ts'
import { type NameAccess, isNamed } from '../../../mesh/access/partner-access.ts'
import { routeNotes, unenforcedNotes } from '../../../mesh/access/route-notes.ts'
import { sourcesFrom } from '../../../mesh/authorization/effective-access.ts'
import { auditNote } from '../../../mesh/authorization/intention-sources.ts'
import { IntentionSource, ServiceIntentions } from '../../../mesh/config/intention-entry.ts'
import { limitOfPeer, quotaText } from '../../../mesh/config/quotas.ts'
import { hostHeaderOf } from '../../../mesh/match/host-rewrite.ts'
import { nameKey } from '../../../mesh/names/service-name.ts'
import { consumersIn, isExportedToPeer, namesExportedTo } from '../../../mesh/routing/exported.ts'
import { isOfCommand, kubectlName, resourcesOfItem } from '../../../mesh/sharing/claims.ts'
import { type ShareState, type StoredSource, expiryOf, hasExpired, isStrictDenial, wasDenied } from '../../../mesh/sharing/share-state.ts'
import { grantsAccess, hasExpiredEarly, renewalAdvice, requestTermsOf, sharedMembers } from '../../../mesh/sharing/shares.ts'
import { type Suspension, resumeAdvice, suspensionText } from '../../../mesh/sharing/suspension.ts'
import type { ShareRow } from '../../../wire/sharing/shares.ts'
import { asWritten, groupOf } from '../../../mesh/sharing/group-expansion.ts'

type Visible = Pick<Tables, 'configEntry' | 'configEntries'>

type EntryRows = (entry: ServiceIntentions) => Generator<void, ShareRow[]>

/** The last listing of each partition for a reader that may read all entries. */
const lastListings = new WeakMap<Tables, RowCache>()

/** `visible` has the config entries that the reader may read. Without `peers`, the shares with all peers are listed. */
export function shareRows(view: SharingView, visible: Visible, peers?: readonly string[]): ShareRow[] {
  const wanted = peers && new Set(peers)
  const isWanted = (peer: string) => wanted?.has(peer) ?? true
  const row = rowMaker(view, storedEntries(visible))
  return runAtOnce(listRows(view, visible, entry => rowsOfEntry(entry, view, row, isWanted), isWanted))
}

export function readsAllShares(by: Authorizer): boolean {
  return by.allows('mesh', 'read') && by.allowsAll('service', 'read') && by.allowsAll('intention', 'read')
}

/**
 * Lists the shares with all peers in time slices. A write in between does not change the access in the rows. Do not modify them, because
 * the listings of readers with `readsAll` share the rows that have not changed.
 */
export async function allShareRows(
  source: SharingSource,
  visible: Visible,
  readsAll: boolean,
): Promise<{ view: SharingView; rows: ShareRow[] }> {
  const { tables } = source
  const entries = entrySetOf(tables)
  const view = sharingView(source, (kind, name) => entries.get(kind, name))
  const cache = new RowCache(entries, view.ownName, readsAll ? lastListings.get(tables) : undefined)
  const ofEntry: EntryRows = entry =>
    cache.rowsOf(entry.name, ({ get, markVolatile }) => {
      // A view caches what it has read, so each entry needs one of its own.
      const own = sharingView({ ...source, proxies: [] }, get)
      own.incapableProxy = question => {
        markVolatile()
        return view.incapableProxy?.(question)
      }
      const readable: typeof get = (kind, name) => {
        const found = get(kind, name)
        return found && visible.configEntry(kind, name).value && found
      }
      return rowsOfEntry(get('service-intentions', entry.name)!, own, rowMaker(own, readable, markVolatile), () => true)
    })
  const rows = await runInSlices(listRows(view, visible, ofEntry, () => true))
  if (readsAll) lastListings.set(tables, cache)
  return { view, rows: rows.filter(each => each.Peer !== view.ownName || !each.Group) }
}

/** Returns the function that completes a row. `onCatalogRead` is called if a row depends on the registered services. */
function rowMaker(view: SharingView, get: EntrySet['get'], onCatalogRead = () => {}) {
  const exports = get('exported-services', view.tables.partitionName)
  const { peerLimits } = get('mesh', 'mesh') ?? {}
  const resolver = (name: string) => get('service-resolver', name)
  const isRegistered = (name: string) => {
    onCatalogRead()
    return view.tables.instances(name).value.length + view.tables.connectInstances(name).value.length > 0
  }
  const runsElsewhere = (service: string, peer: string) =>
    service !== '*' &&
    isExportedToPeer(exports, service, peer) &&
    !isExportedToPeer(asWritten(exports), service, peer) &&
    ![service, ...view.access.otherTargets(service)].some(isRegistered)
  return (Service: string, Peer: string, ...details: Partial<ShareRow>[]): ShareRow => {
    const Members = sharedMembers({ exports, resolver }, Service, Peer)
    const common: ShareRow = {
      Service,
      Peer,
      Caller: '',
      State: 'export-only',
      Access: view.mayRead(Service) ? 'no intention' : 'unknown to this token',
      Exported: Service === '*' ? namesExportedTo(exports, Peer).size > 0 : isExportedToPeer(exports, Service, Peer),
      ExpiresAt: '',
      Limits: '',
      PeerLimits: quotaText(limitOfPeer(peerLimits, Peer)),
      ...(Members.length > 0 && { Members }),
      ...(runsElsewhere(Service, Peer) && { RunsElsewhere: true }),
      HostHeader: hostHeaderOf(get('service-defaults', Service)),
    }
    return Object.assign(common, ...details)
  }
}

function* rowsOfEntry(
  entry: ServiceIntentions,
  view: SharingView,
  row: ReturnType<typeof rowMaker>,
  isWanted: (peer: string) => boolean,
): Generator<void, ShareRow[]> {
  const rows: ShareRow[] = []
  for (const source of entry.sources) {
    if (!source.peer || !isWanted(source.peer)) continue
    const access = view.access.of(source, entry.name)
    // A copy that a revocation has needed is no share.
    if ((source as StoredSource).copiedFrom && !access.isOpen) continue
    rows.push(row(entry.name, source.peer, effectiveColumns(access, view), storedColumns(entry, source)))
    yield
  }
  return rows
}

function* listRows(
  view: SharingView,
  visible: Visible,
  ofEntry: EntryRows,
  isWanted: (peer: string) => boolean,
): Generator<void, ShareRow[]> {
  const exports = visible.configEntry('exported-services', view.tables.partitionName).value
  const row = rowMaker(view, storedEntries(visible))
  const stored = new Set(visible.configEntries('service-intentions').value)
  const intentions = view.tables
    .enforcedIntentions()
    .value.filter(each => stored.has(each) || (!asWritten(each) && view.mayRead(each.name)))
  const routed = chainNames(visible).value
  const rows: ShareRow[] = []
  for (const entry of intentions) for (const each of yield* ofEntry(entry)) rows.push(each)
  const members = new Set(rows.flatMap(({ Members = [], Peer }) => Members.map(each => `${each}@${Peer}`)))
  for (const name of routed) {
    yield
    if (view.access.otherTargets(name).length === 0) continue
    for (const peer of consumersIn(exports, name).filter(each => isWanted(each) && !members.has(`${name}@${each}`)))
      for (const access of decidedByTargets(name, peer, view)) rows.push(row(name, peer, effectiveColumns(access, view)))
  }
  const listed = new Set([...members, ...rows.map(each => `${nameKey(each.Service)}@${each.Peer}`)])
  for (const { name, consumers } of exports?.services ?? [])
    for (const consumer of consumers) {
      const { peer } = consumer
      if (!peer || !isWanted(peer) || listed.has(`${nameKey(name)}@${peer}`)) continue
      listed.add(`${nameKey(name)}@${peer}`)
      rows.push(row(name, peer, groupColumn(consumer)))
      yield
    }
  const exportedMembers = new Set(rows.flatMap(({ Members = [], Peer }) => Members.map(each => `${each}@${Peer}`)))
  return rows
    .filter(each => each.Caller !== '' || !exportedMembers.has(`${each.Service}@${each.Peer}`))
    .sort((a, b) => compareText(a.Service, b.Service) || compareText(a.Peer, b.Peer) || compareText(a.Caller, b.Caller))
}

export function suspensionRows(suspension: Suspension): ShareRow[] {
  const row = {
    Peer: suspension.peer,
    Caller: '',
    State: 'suspended',
    Access: 'denied',
    Exported: false,
    ExpiresAt: '',
    Limits: '',
    PeerLimits: '',
  } as const
  const Suspension = { Text: suspensionText(suspension), Advice: plainText(resumeAdvice(suspension)) }
  return (suspension.services ?? ['*']).map(Service => Object.assign({ Service, Suspension }, row))
}

/** Returns the callers of a routed name that have no intention there, and whose access the other rows would misstate. */
function decidedByTargets(name: string, peer: string, { access, mayRead }: SharingView): NameAccess[] {
  const stored = new Set(sourcesFrom(access.entries.intentions(name), { peer }).map(each => each.name))
  const all = access.ofOrigin({ peer }, name)
  const others = all.at(-1)!
  return all.filter(each => {
    if (stored.has(each.caller.name) || !isReadable(each, mayRead)) return false
    if (each !== others && !isNamed(each) && (each.own.source?.name ?? '*') === '*') return false
    return each.isOpen || each.own.requests !== 'none' || others.isOpen
  })
}

function effectiveColumns(access: NameAccess, view: SharingView): Partial<ShareRow> {
  const Notes = [...routeNotes(access, view), ...(access.own.reason === 'audit' ? [auditNote(access.own.source!.destination)] : [])]
  const { name, caller, own, isOpen } = access
  const isBlocked =
    !isOpen &&
    own.requests !== 'none' &&
    own.source!.name === caller.name &&
    own.source!.destination !== '*' &&
    view.isExported(name, caller.peer!) &&
    isReadable(access, view.mayRead)
  const Targets = view.access.otherTargets(access.name).filter(view.mayRead)
  return {
    Caller: access.caller.name,
    State: stateOf(access),
    Access: passingText(access, view.mayRead),
    ...(access.isOpen && !access.exact && { PartnerAccess: passingText(access, view.mayRead, true) }),
    ExpiresAt: access.expiresAt ?? '',
    Limits: quotaText(access.limits),
    ...(unenforcedNotes(access, view).length > 0 && { IsUnenforced: true }),
    ...(isBlocked && { IsBlocked: true }),
    ...(Targets.length > 0 && { Targets }),
    ...(Notes.length > 0 && { Notes: Notes.map(plainText), Commands: commandsIn(...Notes) }),
  }
}

function stateOf({ own, isOpen }: NameAccess): ShareState {
  if (own.reason === 'audit' && !grantsAccess(own.source!)) return 'audited'
  if (isOpen || own.requests !== 'none') return 'active'
  return own.reason === 'expired' && (own.source!.action !== 'deny' || hasExpired(own.source!)) ? 'expired' : 'denied'
}

function groupColumn(item: object): Partial<ShareRow> {
  return groupOf(item) ? { Group: groupOf(item) } : {}
}

function storedColumns(entry: ServiceIntentions, source: IntentionSource): Partial<ShareRow> {
  const { paths, methods, except } = requestTermsOf(source) ?? {}
  const item = { type: 'source', source } as const
  const isDenied = hasExpired(source) ? wasDenied(source) : !grantsAccess(source)
  const renewal = expiryOf(source) && !isDenied ? renewalAdvice(entry, source, Date.now()) : undefined
  return {
    ExpiresAt: expiryOf(source) ?? '',
    Limits: quotaText(source.limits),
    Renewal: renewal?.Advice,
    Command: renewal?.Command,
    ExpiredEarly: (!isDenied && hasExpiredEarly(source, Date.now())) || undefined,
    Resource: isOfCommand(entry, item) ? undefined : resourcesOfItem(entry, item).map(kubectlName)[0],
    ...(isStrictDenial(source) ? (source as StoredSource).revocation && { IsRevoked: true } : groupColumn(source)),
    Paths: paths,
    Methods: methods,
    Except: except?.length ? except : undefined,
    RequestsPerSecond: source.limits?.requestsPerSecond,
    RequestsMaxBurst: source.limits?.requestsMaxBurst,
    MaxConcurrentRequests: source.limits?.maxConcurrentRequests,
  }
}
