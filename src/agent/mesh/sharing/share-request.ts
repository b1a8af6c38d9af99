/**
 * Validates a request to share a service (export it to a peer and allow the peer's callers). The share command and
 * the Kubernetes Share resource both use these functions.
 */
import { exceptedPaths } from '../../../mesh/sharing/excepted-paths.ts'
import type { Caller } from '../../../mesh/authorization/effective-access.ts'
import { otherPartition } from '../../../mesh/names/partition-name.ts'
import { MeshError } from '../../../lib/errors.ts'
import type { PeerCaller, ShareTerms } from '../../../mesh/sharing/shares.ts'
import { parseServiceName } from '../../../mesh/explain/why-report.ts'
import { defaultHost, isHostChoice } from '../../../mesh/match/host-rewrite.ts'
import { isHttpLike } from '../../../mesh/config/protocol.ts'
import { nameKey } from '../../../mesh/names/service-name.ts'
import { guestHostProblem } from '../../../mesh/names/guest-names.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import { guestNamesOf } from '../../state/catalog/guest-urls.ts'

/** Sharing a member (an instance that peers call by its own name) needs up to five writes, and etcd allows 128 in a transaction. */
const maxMembers = 20
const badRequest = (text: string) => new MeshError('bad-request', text)

export interface Shared {
  services: string[]
  callers: PeerCaller[]
  members: string[]
  /** The protocol that an app gets together with its share. It replaces the stored one. */
  protocol?: string | undefined
}

/** Throws if the request is invalid by itself. */
export function readShareRequest(request: ShareTerms & { services: string[]; callers: string[]; ttlMs?: number | undefined }): Shared {
  const { ttlMs, except = [], hostHeader } = request
  const paths = [...(request.paths ?? []), ...except]
  const [services, callers, members] = [distinct(request.services), request.callers.map(callerOf), [...new Set(request.members)]]
  if (services.length === 0 || callers.length === 0) throw badRequest('name at least one service, and one caller such as web@east')
  if (ttlMs !== undefined && ttlMs < 1000) throw badRequest('a share lasts for at least 1s')
  if (ttlMs !== undefined && request.neverExpires) throw badRequest('give either TTL or NeverExpires')
  const unusual = paths.find(path => !/^\/[^*?#]*$/.test(path))
  if (unusual !== undefined)
    throw badRequest(`the path ${JSON.stringify(unusual)} must begin with / and have no * or query: /v1 includes all below it`)
  const joined = paths.find(path => /,\s*\//.test(path))
  if (joined !== undefined)
    throw badRequest(`${JSON.stringify(joined)} would be one path: repeat ${except.includes(joined) ? '--except' : '--path'} for each`)
  const denied = exceptedPaths(except)
  if (denied.includes('')) throw badRequest('--except / would leave nothing; to end all access, unshare the service')
  const excepted = request.paths?.find(path => denied.some(each => `${path}/`.startsWith(`${each}/`)))
  if (excepted !== undefined) throw badRequest(`--except also denies the path ${JSON.stringify(excepted)}: remove one of the two`)
  if (members.length > 0 && (services.length > 1 || services[0] === '*'))
    throw badRequest('members belong to one service: share it separately')
  if (members.length > maxMembers) throw badRequest(`share at most ${maxMembers} members at a time; a further command adds to them`)
  if (hostHeader && hostHeader !== defaultHost && !isHostChoice(hostHeader))
    throw badRequest(`${JSON.stringify(hostHeader)} is not a Host header: write HOST or HOST:PORT, such as localhost:8000, or @mesh`)
  if (hostHeader && services.includes('*')) throw badRequest('a Host header belongs to a service: name it')
  if (request.forwardCerts !== undefined && services.includes('*')) throw badRequest('forwarded certificates belong to a service: name it')
  return { services, callers, members }
}

const httpRemedy = 'start it with --protocol http (with --app, write http://)'

/** Throws if the terms need HTTP and a service is tcp. `remedy` says how to change its protocol. */
export function demandHttp(
  {
    services,
    paths = [],
    methods = [],
    except = [],
    hostHeader,
    forwardCerts,
    protocol,
  }: ShareTerms & Pick<Shared, 'services' | 'protocol'>,
  tables: Tables,
  remedy = httpRemedy,
): void {
  const tcp = services.find(each => isTcp(each, tables, protocol))
  if (tcp === undefined) return
  if (paths.length + methods.length + except.length > 0)
    throw badRequest(`paths and methods need an HTTP service, and ${tcp} is tcp: ${remedy}, or share it separately`)
  if (hostHeader && hostHeader !== defaultHost) throw badRequest(`a Host header needs an HTTP service, and ${tcp} is tcp: ${remedy}`)
  if (forwardCerts) throw badRequest(`forwarded certificates need an HTTP service, and ${tcp} is tcp: ${remedy}`)
}

/** Throws if one of the callers is a guest (a partner that calls with client certificates) and could not call one of the services. */
export function demandReachableByGuests({ services, callers, members, protocol }: Shared, tables: Tables, remedy = httpRemedy): void {
  for (const { peer } of callers.filter(each => tables.peering(each.peer).value?.guest))
    for (const service of services.filter(each => each !== '*')) {
      const isUnknown = !protocol && isTcp(service, tables) && tables.connectInstances(service).value.length === 0
      if (isUnknown)
        throw badRequest(
          `cannot share ${service} with the guest ${peer}: it has no sidecar and no HTTP protocol. Check its name, or ${remedy}`,
        )
      const problem = isTcp(service, tables, protocol)
        ? `it is a tcp service, and only HTTP can carry the name of a guest's caller to the sidecar. If it speaks HTTP or gRPC, ${remedy}; otherwise the partner needs a peering`
        : members.length > 0
          ? 'members are only for peers'
          : aliasProblem(service, peer, tables)
      if (problem !== undefined) throw badRequest(`cannot share ${service} with the guest ${peer}: ${problem}`)
    }
}

function aliasProblem(service: string, guest: string, tables: Tables): string | undefined {
  if (guestNamesOf(service, guest, tables).length > 0) return undefined
  return `${guestHostProblem(service, guest)}. Write a service-resolver with a suitable name that redirects to it, and share both names`
}

function isTcp(service: string, tables: Tables, protocol = tables.protocol(service).value): boolean {
  return !isHttpLike(protocol)
}

export function callerOf(text: string): PeerCaller {
  const name = /[\s,]/.test(text) ? undefined : parseServiceName(text)
  if (name?.peer) return { name: name.service, peer: name.peer }
  throw badRequest(
    `${JSON.stringify(text)} is not a service of a peer: write SERVICE@PEER, or '*@PEER' for all. To allow a local caller, use "isthmus intention"`,
  )
}

/** Reads `SERVICE@PEER`, or `PARTITION/SERVICE` for a caller of this cluster. `own` is the partition of the request. */
export function anyCallerOf(text: string, own: string): Caller {
  const [, partition, name] = /^([^/@\s,]+)\/(?:default\/)?([^/@\s,]+)$/.exec(text) ?? []
  return name ? { name, partition: otherPartition(partition, own) } : callerOf(text)
}

export function distinct(names: readonly string[]): string[] {
  return [...new Map(names.map(each => [nameKey(each), each])).values()]
}
