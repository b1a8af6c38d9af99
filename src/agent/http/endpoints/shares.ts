/** /v1/isthmus/shares: lists which peers can reach what, and changes exports and intentions in one transaction. */
import { ipv4Loopback } from '../../../lib/dial/loopback.ts'
import { compareText } from '../../../lib/order.ts'
import { writePermissions } from '../../../mesh/acl/entry-permissions.ts'
import { entryNotes } from '../../../mesh/config/entry-notes.ts'
import type { IntentionSource, ServiceIntentions } from '../../../mesh/config/intention-entry.ts'
import { limitOfPeer, quotaText } from '../../../mesh/config/quotas.ts'
import {
  accessText,
  expiryOf,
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
} from '../../../mesh/config/shares.ts'
import { memberNamesOf } from '../../../mesh/config/share-members.ts'
import { sourceAddressKey, sourceAddressMeta, sourceAddressOf } from '../../../mesh/config/source-address.ts'
import { hostHeaderOf, isHostHeader } from '../../../mesh/match/host-rewrite.ts'
import { parseServiceName } from '../../../mesh/explain/why-report.ts'
import { isHttpLike } from '../../../mesh/protocol.ts'
import { consumersIn, isOwnTarget } from '../../../mesh/routing/exported.ts'
import { isSameName, memberMeta, nameKey } from '../../../mesh/service-name.ts'
import { ShareRequest, sharesPath, UnshareRequest, type ShareResult, type ShareRow } from '../../../wire/shares.ts'
import { refineActor } from '../../audit/actor.ts'
import { readChain } from '../../catalog/chains.ts'
import { reportAccess } from '../access/report.ts'
import { badRequest } from '../errors.ts'
import { permission } from '../needs.ts'
import { json, type Reply } from '../reply.ts'
import { decodeBody } from '../request.ts'
import type { Call, Route } from '../route.ts'

/** A member needs up to five writes, and etcd allows 128 in a transaction. */
const maxMembers = 20
const texts = { prefix: 'Request decode failed' }

function rowsOf(tables: Call['agent']['tables'], partition: string): ShareRow[] {
  const exports = tables.configEntry('exported-services', partition).value
  const { peerLimits } = tables.configEntry('mesh', 'mesh').value ?? {}
  const importers = new Set(exports?.services.flatMap(each => each.consumers.map(({ peer }) => peer)))
  const resolver = (name: string) => tables.configEntry('service-resolver', name).value
  const membersAt = (service: string, peer: string) => sharedMembers({ exports, resolver }, service, peer)
  const row = (Service: string, Peer: string, source?: IntentionSource): ShareRow => ({
    Service,
    Peer,
    Caller: source?.name ?? '',
    Access: source ? accessText(source) : 'no intention',
    Exported: Service === '*' ? importers.has(Peer) : consumersIn(exports, Service).includes(Peer),
    ExpiresAt: (source && expiryOf(source)) ?? '',
    Limits: quotaText(source?.limits),
    PeerLimits: quotaText(limitOfPeer(peerLimits, Peer)),
    ...(membersAt(Service, Peer).length > 0 && { Members: membersAt(Service, Peer) }),
    HostHeader: hostHeaderOf(tables.configEntry('service-defaults', Service).value),
  })
  const rows = tables
    .configEntries('service-intentions')
    .value.flatMap(entry =>
      entry.sources.flatMap(each => (each.peer ? { ...row(entry.name, each.peer, each), ...termsOf(entry, each) } : [])),
    )
  const listed = new Set(rows.map(each => `${nameKey(each.Service)}@${each.Peer}`))
  for (const { name, consumers } of exports?.services ?? [])
    for (const { peer } of consumers) {
      if (!peer || listed.has(`${nameKey(name)}@${peer}`)) continue
      listed.add(`${nameKey(name)}@${peer}`)
      rows.push(row(name, peer))
    }
  const members = new Set(rows.flatMap(({ Members = [], Peer }) => Members.map(each => `${each}@${Peer}`)))
  return rows
    .filter(each => each.Caller !== '' || !members.has(`${each.Service}@${each.Peer}`))
    .sort((a, b) => compareText(a.Service, b.Service) || compareText(a.Peer, b.Peer) || compareText(a.Caller, b.Caller))
}

function termsOf(entry: ServiceIntentions, source: IntentionSource): Partial<ShareRow> {
  const { paths, methods } = requestTermsOf(source) ?? {}
  const isDenied = accessText(source) === 'denied' || wasDenied(source)
  return {
    Renewal: expiryOf(source) && !isDenied ? renewalAdvice(entry, source, Date.now()) : undefined,
    ExpiredEarly: (!isDenied && hasExpiredEarly(source, Date.now())) || undefined,
    Paths: paths,
    Methods: methods,
    RequestsPerSecond: source.limits?.requestsPerSecond,
    MaxConcurrentRequests: source.limits?.maxConcurrentRequests,
  }
}

async function put(call: Call): Promise<Reply> {
  const { dryRun, ttlMs, ...request } = decodeBody(call.body, ShareRequest, texts)
  const [services, callers] = [distinct(request.services), request.callers.map(callerOf)]
  if (services.length === 0 || callers.length === 0) throw badRequest('name at least one service, and one caller such as web@east')
  if (ttlMs !== undefined && ttlMs < 1000) throw badRequest('a share lasts for at least 1s')
  const unusual = request.paths.find(path => !/^\/[^*?#]*$/.test(path))
  if (unusual !== undefined)
    throw badRequest(`the path ${JSON.stringify(unusual)} must begin with / and have no * or query: /v1 includes all below it`)
  const isTcp = (service: string) => !isHttpLike(call.unfiltered.protocol(service).value)
  if (request.paths.length + request.methods.length > 0 && services.some(isTcp))
    throw badRequest(
      `paths and methods need an HTTP service, and ${services.find(isTcp)} is tcp: start it with --protocol http, or share it separately`,
    )
  const members = [...new Set(request.members)]
  if (members.length > 0 && (services.length > 1 || services[0] === '*'))
    throw badRequest('members belong to one service: share it separately')
  if (members.length > maxMembers) throw badRequest(`share at most ${maxMembers} members at a time; a further command adds to them`)
  const { hostHeader } = request
  if (hostHeader && !isHostHeader(hostHeader))
    throw badRequest(`${JSON.stringify(hostHeader)} is not a Host header: write HOST or HOST:PORT, such as localhost:8000`)
  if (hostHeader && services.includes('*')) throw badRequest('a Host header belongs to a service: name it')
  if (hostHeader && services.some(isTcp))
    throw badRequest(`a Host header needs an HTTP service, and ${services.find(isTcp)} is tcp: start it with --protocol http`)
  const expiresAt = ttlMs === undefined ? undefined : new Date(Date.now() + ttlMs).toISOString().replace(/\.\d+/, '')
  const hasExpiry = (service: string, caller: PeerCaller) =>
    call.unfiltered.configEntry('service-intentions', service).value?.sources.some(each => isCaller(each, caller) && expiryOf(each))
  if (expiresAt && !request.replace && services.every(service => callers.every(caller => hasExpiry(service, caller))))
    refineActor({ operation: 'share renewal' })
  const result = await change(call, dryRun, entries => share(entries, services, callers, { ...request, members, expiresAt }))
  for (const service of services) {
    for (const { name, peer, limits, expiresAt: end } of call.agent.tables.configEntry('service-intentions', service).value?.sources ?? [])
      if (name === '*' && (end || quotaText(limits)) && callers.some(each => each.peer === peer && each.name !== '*'))
        result.Warnings.push(`the limits and expiry of *@${peer} at ${service} do not apply to callers with a share of their own`)
    if (isTcp(service) && !hasSourceAddress(service, call))
      result.Warnings.push(
        `${service} is a tcp service: its app sees the partner as 127.0.0.1, so it must require credentials from there. PostgreSQL's default "trust" would make the partner a superuser. To connect from another address, start its sidecar with --source-address 127.0.0.6 (Proxy.Config.${sourceAddressKey})`,
      )
    for (const target of targetsOf(service, call).filter(each => !services.includes(each)))
      result.Warnings.push(`requests for ${service} are routed to ${target}, whose own intentions apply: share it, too`)
  }
  const present = new Set(call.agent.tables.connectInstances(services[0]!).value.flatMap(each => memberNamesOf(each.service.meta)))
  const absent = members.filter(each => !present.has(each))
  if (absent.length > 0)
    result.Warnings.push(
      `no instance of ${services[0]} is the member ${absent.join(', ')} yet: that needs a pod of that name, or a sidecar started with --member NAME or with Meta.${memberMeta}`,
    )
  if (call.unfiltered.gateways().value.length === 0)
    result.Warnings.push('peers call through a mesh gateway, and none is registered: start "isthmus gateway"')
  return json({ ...result, Access: await reportAccess(call) })
}

/** True if every sidecar of the service connects from another address than 127.0.0.1. `check` reports those that cannot. */
function hasSourceAddress(service: string, { unfiltered }: Call): boolean {
  const sidecars = unfiltered.connectInstances(service).value
  const ofService = unfiltered.configEntry('service-defaults', service).value?.meta?.[sourceAddressMeta]
  return sidecars.length > 0 && sidecars.every(each => (sourceAddressOf(each.service.proxy, ofService) ?? ipv4Loopback) !== ipv4Loopback)
}

function targetsOf(service: string, { unfiltered, agent, caller }: Call): string[] {
  const compiled = readChain(unfiltered, { service, datacenter: agent.config.datacenter, trustDomain: agent.ca.trustDomain }).value
  const targets = compiled.ok ? Object.values(compiled.chain.targets).filter(each => isOwnTarget(each, compiled.chain)) : []
  return distinct(targets.map(each => each.service)).filter(each => !isSameName(each, service) && caller.may('service', 'read', each))
}

async function remove(call: Call): Promise<Reply> {
  const request = decodeBody(call.body, UnshareRequest, texts)
  const wholePeer = (peer: string) => ({ name: '', peer: peer.toLowerCase() })
  const named = [...request.callers.map(callerOf), ...request.peers.map(wholePeer)]
  if (request.services.length + named.length === 0) throw badRequest('name a service, a caller or a peer')
  const revocation = (entries: ShareEntries, given: readonly string[], callers: typeof named) => {
    const rows = rowsOf(call.unfiltered, call.partition)
    const ofNamed = rows.filter(row => callers.some(each => each.peer === row.Peer)).map(row => row.Service)
    const peersOf = (service: string) =>
      rows
        .filter(row => row.Service === '*' || [row.Service, ...(row.Members ?? [])].some(each => isSameName(each, service)))
        .map(row => row.Peer)
    const services = distinct(given.length > 0 ? given : ofNamed)
    return unshare(entries, new Map(services.map(each => [each, callers.length > 0 ? callers : distinct(peersOf(each)).map(wholePeer)])))
  }
  const Unmatched: string[] = []
  const matches = async (services: readonly string[], callers: typeof named) =>
    diffOf(await call.agent.configEntries.changeShares(entries => permitted(call, revocation(entries, services, callers)), true)).length > 0
  for (const service of request.services) if (!(await matches([service], named))) Unmatched.push(service)
  for (const each of named)
    if (!(await matches(request.services, [each]))) Unmatched.push(each.name ? `${each.name}@${each.peer}` : each.peer)
  const result = await change(call, request.dryRun, entries => revocation(entries, request.services, named))
  // Also without a change: the operator may have mistyped a name, or repeat a revocation that was not confirmed.
  if (!request.dryRun) {
    const services = request.services.length > 0 ? request.services : ['*']
    const concerned = result.Diff.length === 0 && { concerned: { services, meshGateways: true } }
    result.Access = await reportAccess(call, { ...concerned, peers: named.map(each => each.peer) })
  }
  for (const service of request.services) {
    for (const target of targetsOf(service, call).filter(each => !request.services.includes(each)))
      result.Warnings.push(`requests for ${service} are routed to ${target}, whose own intentions apply: unshare it, too`)
  }
  return json({ ...result, Unmatched })
}

async function change(call: Call, isDryRun: boolean | undefined, compute: (entries: ShareEntries) => ShareEntry[]): Promise<ShareResult> {
  const changes = await call.agent.configEntries.changeShares(entries => permitted(call, compute(entries)), isDryRun)
  const Diff = diffOf(changes)
  // `top` reports an Envoy that comes later.
  const mayHaveEnvoys = call.agent.others !== undefined || call.agent.traffic.reports.hasEnvoys
  return {
    Diff,
    Warnings: [...new Set(changes.flatMap(({ after }) => (after.kind === 'service-defaults' ? [] : entryNotes(after, { mayHaveEnvoys }))))],
  }
}

function permitted({ caller }: Call, next: ShareEntry[]): ShareEntry[] {
  caller.demandAll(next.flatMap(each => writePermissions(each)))
  return next
}

export function diffOf(changes: readonly { before?: ShareEntry; after: ShareEntry }[]): string[] {
  return changes.flatMap(({ before, after }) => {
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

function callerOf(text: string): PeerCaller {
  const name = /[\s,]/.test(text) ? undefined : parseServiceName(text)
  if (name?.peer) return { name: name.service, peer: name.peer }
  throw badRequest(
    `${JSON.stringify(text)} is not a service of a peer: write SERVICE@PEER, or '*@PEER' for all. For local callers, use "isthmus intention"`,
  )
}

function distinct(names: readonly string[]): string[] {
  return [...new Map(names.map(each => [nameKey(each), each])).values()]
}

export const shareRoutes: Route[] = [
  {
    method: 'GET',
    path: sharesPath,
    needs: permission('mesh', 'read'),
    what: 'lists which services of peers can call which services here',
    handler: call => json(rowsOf(call.agent.tables, call.partition)),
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
    what: 'revokes shares, atomically; also needs intentions:write',
    handler: remove,
  },
]
