/** /v1/isthmus/shares: lists which peers can reach what, and changes exports and intentions in one transaction. */
import { compareText } from '../../../../lib/collections/order.ts'
import { writePermissions } from '../../../../mesh/acl/entry-permissions.ts'
import { isOfCommand, kubectlName, resourcesOfItem } from '../../../../mesh/sharing/claims.ts'
import { entryNotes } from '../../../../mesh/validation/entry-notes.ts'
import { changedRules, rulesOf } from '../../../../mesh/validation/open-access.ts'
import { withChangedPeers } from '../../../../mesh/config/changed-peers.ts'
import type { IntentionSource, ServiceIntentions } from '../../../../mesh/config/intention-entry.ts'
import { limitOfPeer, quotaText } from '../../../../mesh/config/quotas.ts'
import {
  accessText,
  expiryOf,
  grantsAccess,
  hasExpiredEarly,
  isCaller,
  renewalAdvice,
  requestTermsOf,
  share,
  sharedMembers,
  unshare,
  wasDenied,
  type PeerCaller,
  type ShareEntries,
  type ShareEntry,
} from '../../../../mesh/sharing/shares.ts'
import { resumeAdvice, suspensionText, widened, type Suspension } from '../../../../mesh/sharing/suspension.ts'
import { hostHeaderOf } from '../../../../mesh/match/host-rewrite.ts'
import { isExportedToPeer, namesExportedTo } from '../../../../mesh/routing/exported.ts'
import { isSameName, nameKey } from '../../../../mesh/names/service-name.ts'
import { ShareRequest, sharesPath, UnshareRequest, type ShareResult, type ShareRow } from '../../../../wire/shares.ts'
import { refineActor } from '../../../audit/actor.ts'
import type { ShareChange } from '../../../catalog/config-entries.ts'
import { changeView, type ChangeView } from '../../../catalog/change-view.ts'
import {
  callerOf,
  demandHttp,
  demandReachableByGuests,
  distinct,
  readShareRequest,
  shareNotes,
  targetsOf,
  type NotesSource,
} from '../../../catalog/share-request.ts'
import { reportAccess } from '../../access/report.ts'
import { badRequest } from '../../errors.ts'
import { permission } from '../../needs.ts'
import { json, type Reply } from '../../reply.ts'
import { decodeBody } from '../../request.ts'
import type { Call, Route } from '../../route.ts'
import { guestUrl } from '../../../catalog/guest-urls.ts'

const resumeWarning =
  'all resources for this peer then apply, also those that were added since; list them with: kubectl get shares,serviceintentions,exportedservices -A'
const texts = { prefix: 'Request decode failed' }

/** Lists the shares with all peers, or with the given ones. */
export function rowsOf(tables: Call['agent']['tables'], partition: string, peers?: readonly string[]): ShareRow[] {
  const wanted = peers && new Set(peers)
  const isWanted = (peer: string | undefined): peer is string => Boolean(peer) && (wanted?.has(peer!) ?? true)
  const exports = tables.configEntry('exported-services', partition).value
  const { peerLimits } = tables.configEntry('mesh', 'mesh').value ?? {}
  const resolver = (name: string) => tables.configEntry('service-resolver', name).value
  const membersAt = (service: string, peer: string) => sharedMembers({ exports, resolver }, service, peer)
  const row = (Service: string, Peer: string, source?: IntentionSource): ShareRow => ({
    Service,
    Peer,
    Caller: source?.name ?? '',
    Access: source ? accessText(source) : 'no intention',
    Exported: Service === '*' ? namesExportedTo(exports, Peer).size > 0 : isExportedToPeer(exports, Service, Peer),
    ExpiresAt: (source && expiryOf(source)) ?? '',
    Limits: quotaText(source?.limits),
    PeerLimits: quotaText(limitOfPeer(peerLimits, Peer)),
    ...(membersAt(Service, Peer).length > 0 && { Members: membersAt(Service, Peer) }),
    HostHeader: hostHeaderOf(tables.configEntry('service-defaults', Service).value),
  })
  const rows = tables
    .configEntries('service-intentions')
    .value.flatMap(entry =>
      entry.sources.filter(each => isWanted(each.peer)).map(each => Object.assign(row(entry.name, each.peer!, each), termsOf(entry, each))),
    )
  const listed = new Set(rows.map(each => `${nameKey(each.Service)}@${each.Peer}`))
  for (const { name, consumers } of exports?.services ?? [])
    for (const { peer } of consumers) {
      if (!isWanted(peer) || listed.has(`${nameKey(name)}@${peer}`)) continue
      listed.add(`${nameKey(name)}@${peer}`)
      rows.push(row(name, peer))
    }
  const members = new Set(rows.flatMap(({ Members = [], Peer }) => Members.map(each => `${each}@${Peer}`)))
  return rows
    .filter(each => each.Caller !== '' || !members.has(`${each.Service}@${each.Peer}`))
    .sort((a, b) => compareText(a.Service, b.Service) || compareText(a.Peer, b.Peer) || compareText(a.Caller, b.Caller))
}

function suspensionRows(suspension: Suspension): ShareRow[] {
  const row = { Peer: suspension.peer, Caller: '', Access: 'denied', Exported: false, ExpiresAt: '', Limits: '', PeerLimits: '' }
  const Suspension = { Text: suspensionText(suspension), Advice: resumeAdvice(suspension) }
  return (suspension.services ?? ['*']).map(Service => Object.assign({ Service, Suspension }, row))
}

function termsOf(entry: ServiceIntentions, source: IntentionSource): Partial<ShareRow> {
  const { paths, methods } = requestTermsOf(source) ?? {}
  const item = { type: 'source', source } as const
  const isDenied = accessText(source) === 'denied' || wasDenied(source)
  return {
    Renewal: expiryOf(source) && !isDenied ? renewalAdvice(entry, source, Date.now()) : undefined,
    ExpiredEarly: (!isDenied && hasExpiredEarly(source, Date.now())) || undefined,
    Resource: isOfCommand(entry, item) ? undefined : resourcesOfItem(entry, item).map(kubectlName)[0],
    Paths: paths,
    Methods: methods,
    RequestsPerSecond: source.limits?.requestsPerSecond,
    MaxConcurrentRequests: source.limits?.maxConcurrentRequests,
  }
}

async function put(call: Call): Promise<Reply> {
  const { dryRun, ttlMs, resume, ...request } = decodeBody(call.body, ShareRequest, texts)
  if (resume.length > 0) return resumeResources(call, resume, { ...request, dryRun })
  const { services, callers, members } = readShareRequest({ ...request, ttlMs })
  demandReachableByGuests({ services, callers, members }, call.unfiltered)
  demandHttp({ ...request, services }, call.unfiltered)
  const expiresAt = ttlMs === undefined ? undefined : new Date(Date.now() + ttlMs).toISOString().replace(/\.\d+/, '')
  const hasExpiry = (service: string, caller: PeerCaller) =>
    call.unfiltered.configEntry('service-intentions', service).value?.sources.some(each => isCaller(each, caller) && expiryOf(each))
  if (expiresAt && !request.replace && services.every(service => callers.every(caller => hasExpiry(service, caller))))
    refineActor({ operation: 'share renewal' })
  const compute = (entries: ShareEntries) => permitted(call, share(entries, services, callers, { ...request, members, expiresAt }))
  const changes = await call.agent.configEntries.changeShares(compute, dryRun)
  const result = { ...resultOf(call, changes), ...(changes.some(replacesTerms) && { ReplacesTerms: true }) }
  result.Warnings.push(...shareNotes({ services, callers, members }, notesSource(call)))
  for (const suspension of call.unfiltered.suspensions().value)
    if (callers.some(each => each.peer === suspension.peer))
      result.Warnings.push(`this share has only the terms of this command: ${suspensionText(suspension)}; ${resumeAdvice(suspension)}`)
  const URLs = distinct(callers.map(each => each.peer)).flatMap(peer =>
    services.flatMap(each => guestUrl(each, peer, call.unfiltered) ?? []),
  )
  return json({ ...result, ...(URLs.length > 0 && { URLs }), Access: await reportAccess(call) })
}

function replacesTerms(change: ShareChange): boolean {
  const [before, after] = withChangedPeers(change.before, change.after)
  if (before?.kind !== 'service-intentions' || after.kind !== 'service-intentions') return false
  return changedRules(rulesOf([after]), rulesOf([before])).some(each => grantsAccess(each.source))
}

async function resumeResources(
  call: Call,
  given: string[],
  request: { services: string[]; callers: string[]; dryRun: boolean | undefined },
): Promise<Reply> {
  if (request.services.length + request.callers.length > 0)
    throw badRequest('resume applies to all services and callers of the peer: name none')
  const suspensions = given.map(peer => {
    const found = call.unfiltered.suspensions().value.find(each => each.peer === nameKey(peer))
    if (!found) throw badRequest(`the resources that share with ${peer} are not suspended; "isthmus share" lists the suspensions`)
    return found
  })
  demandIntentions(call, suspensions)
  refineActor({ operation: 'share resume' })
  if (!request.dryRun) for (const each of suspensions) await call.agent.configEntries.resume(each)
  return json({ Diff: suspensions.map(each => `- ${suspensionLine(each)}`), Warnings: [resumeWarning] } satisfies ShareResult)
}

function demandIntentions({ caller }: Call, suspensions: readonly Suspension[]): void {
  const names = suspensions.flatMap(each => each.services ?? '*')
  caller.demandAll(names.flatMap(name => writePermissions({ kind: 'service-intentions', name })))
}

function suspensionLine({ peer, services }: Suspension): string {
  return `suspension/${peer}: no Kubernetes resource shares ${services?.join(', ') ?? 'a service'}`
}

function notesSource({ unfiltered, agent, caller }: Call): NotesSource {
  const { datacenter } = agent.config
  return {
    tables: unfiltered,
    visible: agent.tables,
    datacenter,
    trustDomain: agent.ca.trustDomain,
    mayRead: name => caller.may('service', 'read', name),
  }
}

async function remove(call: Call): Promise<Reply> {
  const request = decodeBody(call.body, UnshareRequest, texts)
  const wholePeer = (peer: string) => ({ name: '', peer: peer.toLowerCase() })
  const named = [...request.callers.map(callerOf), ...request.peers.map(wholePeer)]
  if (request.services.length + named.length === 0) throw badRequest('name a service, a caller or a peer')
  const revocation = (entries: ShareEntries, given: readonly string[], callers: typeof named) => {
    const rows = rowsOf(call.unfiltered, call.partition, callers.length > 0 ? callers.map(each => each.peer) : undefined)
    const peersOf = (service: string) =>
      rows
        .filter(row => row.Service === '*' || [row.Service, ...(row.Members ?? [])].some(each => isSameName(each, service)))
        .map(row => row.Peer)
    const services = distinct(given.length > 0 ? given : rows.map(row => row.Service))
    return unshare(entries, new Map(services.map(each => [each, callers.length > 0 ? callers : distinct(peersOf(each)).map(wholePeer)])))
  }
  // Suspend Kubernetes resources only for known peers, so that a mistyped name leaves no suspension behind.
  const isKnown = (peer: string) => call.unfiltered.peering(peer).value ?? rowsOf(call.unfiltered, call.partition, [peer]).length > 0
  const suspended = call.agent.configEntries.beforeChange ? distinct(request.peers).map(nameKey).filter(isKnown) : []
  const since = new Date().toISOString().replace(/\.\d+/, '')
  const suspends = (view: ChangeView) => suspended.map(peer => widened(view.suspension(peer), peer, request.services, since))
  const before = new Set(call.unfiltered.suspensions().value.map(suspensionLine))
  const suspensions = suspends(changeView(call.unfiltered))
  const Unmatched: string[] = []
  const revoke = (services: readonly string[], callers: typeof named, isDryRun: boolean | undefined) =>
    call.agent.configEntries.revokeShares(entries => permitted(call, revocation(entries, services, callers)), isDryRun, suspends)
  const matches = async (services: readonly string[], callers: typeof named) => diffOf(await revoke(services, callers, true)).length > 0
  for (const service of request.services) if (!(await matches([service], named))) Unmatched.push(service)
  for (const each of named)
    if (!(await matches(request.services, [each]))) Unmatched.push(each.name ? `${each.name}@${each.peer}` : each.peer)
  const result = resultOf(call, await revoke(request.services, named, request.dryRun))
  result.Diff.push(...suspensions.map(suspensionLine).flatMap(line => (before.has(line) ? [] : `+ ${line}`)))
  if (!request.dryRun) result.Warnings.push(...suspensions.map(each => `${suspensionText(each)}; ${resumeAdvice(each)}`))
  const unaware = suspensions.length > 0 ? call.agent.configEntries.unawareServers : []
  if (unaware.length > 0)
    result.Warnings.push(`the servers ${unaware.join(', ')} ignore this suspension while they lead: update them, or delete the resources`)
  // Report access even if nothing changed: the operator may have mistyped a name, or be repeating a revocation that was not confirmed.
  if (!request.dryRun) {
    const services = request.services.length > 0 ? request.services : ['*']
    const concerned = result.Diff.length === 0 && { concerned: { services, meshGateways: true } }
    result.Access = await reportAccess(call, { ...concerned, peers: named.map(each => each.peer) })
  }
  for (const service of request.services) {
    for (const target of targetsOf(service, notesSource(call)).filter(each => !request.services.includes(each)))
      result.Warnings.push(`requests for ${service} are routed to ${target}, whose own intentions apply: unshare it, too`)
  }
  return json({ ...result, Unmatched })
}

function resultOf(call: Call, changes: readonly ShareChange[]): ShareResult {
  const Diff = diffOf(changes)
  // Warn only of Envoys that may exist now. `isthmus top` reports an Envoy that connects later.
  const mayHaveEnvoys = call.agent.others !== undefined || call.agent.traffic.reports.hasEnvoys
  const changed = changes.map(({ before, after }) => withChangedPeers(before, after)[1])
  return {
    Diff,
    Warnings: [...new Set(changed.flatMap(each => (each.kind === 'service-defaults' ? [] : entryNotes(each, { mayHaveEnvoys }))))],
  }
}

function permitted({ caller }: Call, next: ShareEntry[]): ShareEntry[] {
  caller.demandAll(next.flatMap(each => writePermissions(each)))
  return next
}

export function diffOf(changes: readonly ShareChange[]): string[] {
  return changes.flatMap(each => {
    const [before, after] = withChangedPeers(each.before, each.after)
    const [old, next] = [new Set(before && linesOf(before)), new Set(linesOf(after))]
    const only = (sign: string, here: Set<string>, there: Set<string>) =>
      [...here].filter(line => !there.has(line)).map(line => `${sign} ${after.kind}/${after.name}: ${line}`)
    return [...only('-', old, next), ...only('+', next, old)]
  })
}

function linesOf(entry: ShareEntry): string[] {
  if (entry.kind === 'exported-services')
    return entry.services.flatMap(({ name, consumers }) => consumers.flatMap(({ peer }) => (peer ? `${name} to ${peer}` : [])))
  if (entry.kind === 'service-defaults')
    return [`protocol ${entry.protocol || 'tcp'}`, ...(hostHeaderOf(entry) ? [`Host header ${hostHeaderOf(entry)}, for all callers`] : [])]
  if (entry.kind === 'service-resolver') {
    const { redirect, subsets = {} } = entry
    return redirect
      ? [`redirect to the subset ${redirect.serviceSubset} of ${redirect.service}`]
      : Object.keys(subsets).map(each => `subset ${each}`)
  }
  return entry.sources.map(source => {
    const terms = [
      accessText(source),
      quotaText(source.limits) && `${quotaText(source.limits)} per instance`,
      source.expiresAt && `until ${source.expiresAt}`,
    ]
    return `${source.name}@${source.peer} (${terms.filter(Boolean).join('; ')})`
  })
}

export const shareRoutes: Route[] = [
  {
    method: 'GET',
    path: sharesPath,
    needs: permission('mesh', 'read'),
    what: 'lists which services of peers can call which services here',
    handler: call => json([...rowsOf(call.agent.tables, call.partition), ...call.unfiltered.suspensions().value.flatMap(suspensionRows)]),
  },
  {
    method: 'PUT',
    path: sharesPath,
    needs: permission('mesh', 'write'),
    body: ShareRequest,
    what: 'shares services atomically; also needs intentions:write, and service:write for members or a Host',
    handler: put,
  },
  {
    method: 'DELETE',
    path: sharesPath,
    needs: permission('mesh', 'write'),
    body: UnshareRequest,
    what: 'revokes shares, atomically unless their entries exceed 960 KiB; also needs intentions:write',
    handler: remove,
  },
]
