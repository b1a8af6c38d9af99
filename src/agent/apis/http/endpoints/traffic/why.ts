/**
 * GET /v1/isthmus/why: explains step by step what would happen to a call. It makes no call. The response repeats the names of the given
 * headers, not their values.
 */
import { isGranted, type Permission } from '../../../../../mesh/acl/permission.ts'
import { encode } from '../../../../../lib/shape.ts'
import { requestFacts } from '../../../../../mesh/routing/forwarded.ts'
import { byteString } from '../../../../../mesh/match/path.ts'
import type { RouteFacts } from '../../../../../mesh/match/http-facts.ts'
import { parseServiceName, WhyReport, type ServiceName } from '../../../../../mesh/explain/why-report.ts'
import { portOfUrl } from '../../../../../mesh/catalog/app-url.ts'
import { keyAtPort, portsOf, portsText } from '../../../../../mesh/plan/named-ports.ts'
import { names } from '../../../../../mesh/snapshot/snapshot.ts'
import { clusterNames } from '../../../../mesh/snapshots/host-names.ts'
import { authorityOf, defaultPorts, parseUrl, type Origin } from '../../../../../mesh/explain/edge-admission.ts'
import { noPod, type Located } from '../../../../../mesh/explain/why-kubernetes.ts'
import { podMeta } from '../../../../../mesh/catalog/kubernetes.ts'
import { explain, type Question } from '../../../../../mesh/explain/why.ts'
import { proxyStreams } from '../../../../mesh/traffic/confirm-change.ts'
import { badRequest } from '../../errors.ts'
import { json } from '../../reply.ts'
import { type Call, type Route, route } from '../../route.ts'
import { permissions } from '../../needs.ts'
import { whatifRoutes } from '../config/whatif.ts'
import { failingCertificate } from '../peering/guest-confirmation.ts'
import { relativeTo } from '../../../../../mesh/config/entry-partition.ts'
import { isEdgeKind } from '../../../../../mesh/snapshot/edge-listener.ts'
import { importListsOf } from '../../../../../mesh/authorization/imports.ts'
import { parseImportedHost, parseMeshName, type HostNames } from '../../../../../mesh/plan/mesh-names.ts'
import { isVirtualAddress } from '../../../../../mesh/plan/virtual-address.ts'
import { ownerOfAddress, unknownAddressText } from '../../../../mesh/snapshots/derived-addresses.ts'
import { SnapshotBuilder } from '../../../../mesh/snapshots/snapshot-builder.ts'
import { otherPartition } from '../../../../../mesh/names/partition-name.ts'
import { MeshError } from '../../../../../lib/errors.ts'
import { storedImportsOf } from '../../../../state/catalog/tables/stored-imports.ts'
import type { Tables } from '../../../../state/catalog/tables/tables.ts'
import { proxyKey } from '../../../../../wire/proxies/traffic-report.ts'
import { mayEnter } from '../../partition-choice.ts'
import { sourceWithProxies, partsOf } from '../../../../operations/access/sharing-source.ts'
import { sharingView } from '../../../../mesh/sharing/sharing-view.ts'

const limits = { headers: 64, pathLength: 8192 } as const

async function why(call: Call) {
  return json(encode(WhyReport, await whyReport(call)))
}

/** Builds the explanation of a call. Without `token`, it shows nothing of other partitions except their exports. */
export async function whyReport(call: Pick<Call, 'agent' | 'query' | 'caller' | 'unfiltered'> & { token?: string }): Promise<WhyReport> {
  const { agent, caller, query, token } = call
  const source = relativeTo(nameOf(call, 'source'), call.unfiltered.partitionName)
  // The report for an API gateway includes its routes, which need `mesh:read`.
  if (source.peer === '' && !source.partition && agent.tables.configEntry('api-gateway', source.service).value)
    caller.demand('mesh', 'read')
  const asked = query.get('url') === '' ? callQuestion(call, source) : urlQuestion(call, source)
  const isByName = asked.isByName || isUnregisteredImporter(asked, call.unfiltered)
  const question = agent.snapshots.asRegistered({ ...asked, isByName, isEnvoy: envoyTest(call) })
  const guestCertificateFailure = call.unfiltered.peering(source.peer).value?.guest && (await failingCertificate(call))
  const { incapableProxy } = sharingView(await sourceWithProxies(call, source.peer ? [question.destination.service] : []))
  const enter = (partition: string) => (token === undefined ? undefined : tablesShown({ agent, token }, partition))
  const reportOn = (each: Question) =>
    explain(each, { ...agent.snapshots.why(each, agent.peerings, enter), guestCertificateFailure, incapableProxy })
  const report = reportOn(question)
  if (report.code !== 'upstream-missing' && report.code !== 'unknown-source') return report
  // The catalog does not show calls by name, but the snapshot streams of the caller do.
  const { streams } = await proxyStreams(partsOf(call), { services: [source.service], meshGateways: false, ofImports: true, revision: 0 })
  return streams.some(each => each.callsByName) ? reportOn({ ...question, isByName: true }) : report
}

/**
 * Whether an `imported-services` entry names the caller although the caller is not registered. Such a caller is assumed to run under
 * `isthmus run --as`.
 */
function isUnregisteredImporter({ source, destination }: Question, tables: Tables): boolean {
  if (source.peer !== '' || source.partition || tables.instances(source.service).value.length > 0) return false
  const lists = importListsOf(storedImportsOf(destination.peer, tables), destination.peer)
  return destination.peer !== '' && lists.some(list => list.items.some(each => each.callers.includes(source.service)))
}

/** The tables of another partition, if the token could ask `why` there, too. */
function tablesShown(call: Pick<Call, 'agent' | 'token'>, partition: string): Tables | undefined {
  const there = mayEnter(call, partition) ? call.agent.partitions?.get(partition) : undefined
  if (there === undefined) return undefined
  const resolved = there.resolver.mode === 'enforce' ? there.resolver.resolve(call.token) : undefined
  if (resolved instanceof MeshError) return undefined
  return resolved === undefined || everythingRead().every(each => isGranted(resolved.authorizer, each)) ? there.tables : undefined
}

function envoyTest({ agent }: Pick<Call, 'agent'>) {
  return (node: string, proxyId: string) => agent.traffic.reports.isEnvoy(proxyKey(node, proxyId))
}

type UrlCall = Pick<Call, 'agent' | 'query' | 'unfiltered'>

function urlQuestion(call: UrlCall, source: ServiceName): Question {
  if (['destination', 'peer', 'path'].some(name => call.query.get(name) !== ''))
    throw badRequest('With a URL, the rules of the gateway choose the service: drop destination, peer and path')
  // A URL of any scheme, such as postgres, may have a mesh name as its host.
  const named = parseUrl(call.query.get('url').replace(/^[a-z+]+:\/\/(?:[^/]*@)?/i, 'http://'))
  const place = clusterNames(new SnapshotBuilder(), call.unfiltered)
  const imported = named && parseImportedHost(named.origin.host, place)
  const address = named && isVirtualAddress(named.origin.host) ? named.origin.host : undefined
  const owner = address === undefined ? undefined : ownerOfAddress(address, new SnapshotBuilder(), { tables: call.unfiltered })
  const destination = named && (owner ?? imported ?? parseMeshName(named.origin.host))
  const isGateway = call.unfiltered.instances(source.service).value.some(each => isEdgeKind(each.service.kind))
  const located = named && !destination && !isGateway ? locate(call, source, named.origin) : undefined
  if (located) return podQuestion(call, source, located, named!, place)
  if (address && !destination && !isGateway) throw badRequest(unknownAddressText(address))
  if (destination && !isGateway) {
    if (source.peer !== '' || source.partition)
      throw badRequest("A mesh name is resolved in the caller's cluster: ask there, or name the service instead of a URL")
    const reached = atPort(call, destination, place)
    const dialled = {
      importedHost: imported && named.origin.host,
      hostPort: reached.hostPort,
      isTls: isTls(call),
      isEnvoy: envoyTest(call),
    }
    return { source, destination: reached.name, request: requestOf(call, named.target), isByName: true, dialled }
  }
  if (source.peer !== '') throw badRequest('Only the cluster of a gateway knows its rules: ask there, without @PEER')
  if (source.partition) throw badRequest(`Only the partition of a gateway knows its rules: ask in ${source.partition}`)
  const url = parseUrl(call.query.get('url'))
  if (url === undefined) throw badRequest('url is not valid: write http://HOST[:PORT]/PATH, https://HOST[:PORT]/PATH or tcp://HOST:PORT')
  return { source, destination: { service: '', peer: '' }, request: requestOf(call, url.target), origin: url.origin }
}

/** Returns the service that the URL's port leads to. `hostPort` is set if the name lists ports. Throws if the port is not among them. */
function atPort({ query }: UrlCall, name: ServiceName, place: HostNames): { name: ServiceName; hostPort?: string } {
  const listed = portsOf(names.of(name), place)
  if (listed === undefined) return { name }
  const port = portOfUrl(query.get('url'))
  if (port === undefined) throw badRequest(`The URL needs a port, because ${listed.host} has a service for each; ${portsText(listed)}`)
  const key = keyAtPort(listed.name, port, place)
  if (typeof key === 'object') throw badRequest(`The call is refused: ${key.text}`)
  return { name: names.parse(key), hostPort: `${listed.host}:${port}` }
}

/**
 * Resolves a host and port as the source's pod would. Undefined outside Kubernetes, and for a source that is a gateway or in another
 * cluster or partition.
 */
function locate({ agent, query, unfiltered }: UrlCall, source: ServiceName, { host, port }: Origin): Located | undefined {
  const isGateway = (['api-gateway', 'ingress-gateway'] as const).some(kind => unfiltered.configEntry(kind, source.service).value)
  if (!agent.snapshots.locate || source.peer !== '' || source.partition || isGateway) return undefined
  const sidecar = unfiltered.connectInstances(source.service).value.find(each => each.service.meta?.[podMeta.uid])?.service
  if (!sidecar) return noPod(source.service)
  const scheme = /^https?(?=:)/.exec(query.get('url').toLowerCase())?.[0] as 'http' | 'https' | undefined
  return agent.snapshots.locate({
    namespace: sidecar.meta![podMeta.namespace] ?? '',
    isCaptured: sidecar.proxy.mode === 'transparent',
    host: host.replace(/^\[(.*)]$/, '$1'),
    port: port ?? defaultPorts[scheme ?? 'tcp'],
  })
}

function podQuestion(
  call: UrlCall,
  source: ServiceName,
  located: Located,
  url: { origin: Origin; target: string },
  place: HostNames,
): Question {
  const asked = { source, request: requestOf(call, url.target), isByName: true }
  const aliased = parseMeshName(located.alias ?? '') ?? parseImportedHost(located.alias ?? '', place)
  if (aliased) return { ...asked, destination: atPort(call, aliased, place).name }
  const { service = authorityOf(url.origin), partition } = located.mesh ?? {}
  const dialled = { importedHost: undefined, isTls: isTls(call), isEnvoy: () => false }
  return { ...asked, destination: { service, peer: '', partition }, located, dialled }
}

function isTls({ query }: UrlCall): boolean {
  return /^(?:https|wss):/i.test(query.get('url'))
}

function callQuestion(call: Pick<Call, 'query' | 'unfiltered'>, source: ServiceName): Question {
  const given = nameOf(call, 'destination')
  const isHost = given.peer === '' && !given.partition && call.unfiltered.instances(given.service).value.length === 0
  const named = isHost ? parseMeshName(given.service) : undefined
  const destination = named ?? given
  const peer = call.query.get('peer').toLowerCase()
  if (peer !== '' && destination.peer !== '' && destination.peer !== peer)
    throw badRequest('Two peers are named: drop ?peer=, or the @PEER of the destination')
  const asked = {
    source,
    destination: { ...destination, peer: destination.peer || peer },
    request: requestOf(call),
    isByName: Boolean(named),
  }
  if (source.peer !== '' && asked.destination.peer !== '') {
    throw badRequest('A call from one peer to another does not pass through this cluster: name one side without @PEER')
  }
  const isOther = otherPartition(destination.partition, call.unfiltered.partitionName) !== undefined
  if (isOther && asked.destination.peer !== '') throw badRequest('A destination is in a peer or in a partition: name only one of them')
  if ((source.partition || source.peer) && (isOther || asked.destination.peer)) {
    throw badRequest(`Neither side of this call is in the partition ${call.unfiltered.partitionName}: ask in the partition of one of them`)
  }
  return asked
}

function nameOf(call: Pick<Call, 'query'>, param: 'source' | 'destination'): ServiceName {
  const text = call.query.get(param)
  if (text === '') throw badRequest(`Missing query parameter ${JSON.stringify(param)}: name a service, or SERVICE@PEER`)
  const name = parseServiceName(text)
  if (name === undefined) throw badRequest(`${JSON.stringify(text)} is not a valid ${param}: write SERVICE, or SERVICE@PEER`)
  return name
}

function requestOf({ query }: Pick<Call, 'query'>, path = query.get('path')): RouteFacts {
  const method = query.get('method') || 'GET'
  if (!/^[!#$%&'*+.^_`|~0-9A-Za-z-]+$/.test(method)) throw badRequest(`${JSON.stringify(method)} is not an HTTP method`)
  const target = byteString(path || '/')
  if (target.length > limits.pathLength || /[\0-\x20\x7f]/.test(target))
    throw badRequest(`path contains characters that are not allowed in a request, or is longer than ${limits.pathLength}`)
  const lines = query.all('header')
  if (lines.length > limits.headers) throw badRequest(`Too many headers: ${limits.headers} at most`)
  const headers = lines.map(line => {
    const at = line.indexOf(':')
    if (at < 1) throw badRequest(`${JSON.stringify(line)} is not a header: write it as NAME:VALUE`)
    return [line.slice(0, at).trim(), byteString(line.slice(at + 1).trim())] as const
  })
  return requestFacts(method, target, headers)
}

/**
 * The permissions for `why`. Its report contains instances, intentions and peers whose names are not known in advance, so the token must be
 * able to read all of them.
 */
export function everythingRead(): Permission[] {
  return [
    { resource: 'service', access: 'read', of: 'all' },
    { resource: 'intention', access: 'read', of: 'all' },
    { resource: 'node', access: 'read', of: 'all' },
  ]
}

export const whyRoutes: Route[] = [
  route('GET', '/v1/isthmus/why', {
    scope: 'partition',
    // Only the leader knows how fresh the data imported from peers is.
    atLeader: true,
    needs: permissions(everythingRead),
    what: 'explains a call step by step: source to destination, named as for `isthmus why`, or gateway to url',
    handler: why,
    takes: ['source', 'destination', 'peer', 'method', 'path', 'header', 'url', 'extended'],
  }),
  ...whatifRoutes,
]
