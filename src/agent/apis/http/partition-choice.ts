/**
 * Chooses the admin partition that serves a request: the partition that the request names, else the token's, else the relaying agent's.
 * While ACLs are enforced, a token without rights in a partition is refused before any of the partition's data is read, so that the caller
 * cannot tell whether the partition exists.
 */
import type { IncomingHttpHeaders } from 'node:http'
import { MeshError } from '../../../lib/errors.ts'
import { anonymousAccessorId } from '../../../mesh/acl/authorizer.ts'
import { defaultPartition, partitionNameProblem } from '../../../mesh/names/partition-name.ts'
import { hostSidecarsPath } from '../../../wire/proxies/host-sidecars.ts'
import { unknownLogin } from '../../identity/acl/logins.ts'
import type { Resolved } from '../../identity/acl/resolver.ts'
import { beingDeleted, missingPartition } from '../../state/catalog/partition-records.ts'
import { badRequest } from './errors.ts'
import type { Origin } from '../../../lib/net/origin.ts'
import type { CommonParts, PartitionParts, PartitionList } from './parts.ts'
import type { Route, RouteInfo, CommonCall } from './route.ts'
import { destinationPartitionOf } from './endpoints/connect/intention-request.ts'
import { parseJson } from './json.ts'
import { partitionIn, twoPartitions } from './partition-members.ts'
import { askedPartition, Query } from './request.ts'
import { partitionOfEntry } from '../../../mesh/config/entry-partition.ts'

export interface Asking {
  route: Route
  /** The part of the path that `*` matched. */
  rest: string
  /** The partition that the request names; empty if it names none. */
  named: string
  token: () => string
  origin: Origin
  /** The client, for the log. */
  from: () => string
}

export interface Choice<Parts> {
  /** The agent parts that serve the request and authorize its token. */
  agent: Parts
  /** The partition whose records the response holds. It differs from the partition of `agent` when exported services are read. */
  partition: string
}

/** Returns the partition that the query or the headers name, or an empty string. An intention is in the partition of its destination. */
export function namedInUrl(route: Route, query: Query, headers: IncomingHttpHeaders): string {
  return (isOfIntentions(route) && destinationPartitionOf(query, undefined)) || askedPartition(query, headers)
}

export function hasJsonBody({ body }: RouteInfo): boolean {
  return typeof body === 'object'
}

/**
 * Returns the partition that the body names, if any. A body that cannot be parsed is left to the handler. `chosen` is the partition that
 * applies if the body names none.
 */
export function namedInBody(route: RouteInfo, body: Buffer, inUrl: string, chosen: string): string | undefined {
  // Parse only a body that may have a Partition key, which JSON can also spell with \u escapes.
  const parsed = /partition|\\u00[4-7]/i.test(body.toString('latin1')) ? parseJson(body) : undefined
  if (!parsed?.ok) return undefined
  const { value } = parsed
  // In a prepared query, the service's partition says where to search, not where the query is stored.
  const own = route.path.startsWith('/v1/query') ? { partition: partitionOfEntry(value) } : value
  const named = isOfIntentions(route) ? destinationPartitionOf(new Query(), value) : partitionIn(own, inUrl || chosen)
  if (named !== undefined && inUrl !== '' && named !== inUrl) throw twoPartitions(inUrl, named)
  return named
}

function isOfIntentions({ path }: RouteInfo): boolean {
  return path.startsWith('/v1/connect/intentions')
}

/** Chooses the agent's own parts for a cluster-wide route, or throws if the token belongs to a non-default partition. */
export function chooseCluster<Parts extends CommonParts>(cluster: Parts, asking: Asking): Choice<Parts> {
  const { route } = asking
  const own = { agent: cluster, partition: cluster.config.partition }
  if (!partitionsToChooseFrom(cluster, asking) || route.scope === 'own') return own
  const token = resolvedToken(cluster, asking.token)
  const home = token?.partition ?? defaultPartition
  if (!token || cluster.resolver.mode !== 'enforce' || home === defaultPartition || route.needs.kind === 'nothing') return own
  if (isOfOwnNode(route)) throw notHere(home, cluster)
  logRefusal(cluster, asking, token)
  throw ofCluster(token)
}

/** Chooses the partition for a route with a scope, or throws if the token may not use it. `cluster` holds the agent's own parts. */
export function choosePartition<Parts extends CommonParts>(cluster: Parts, asking: Asking): Choice<Parts | PartitionParts> {
  const { route, named, origin, rest } = asking
  const own = { agent: cluster, partition: cluster.config.partition }
  const partitions = partitionsToChooseFrom(cluster, asking)
  if (!partitions) return own
  const token = resolvedToken(cluster, asking.token)
  const home = token?.partition ?? defaultPartition
  const isEnforced = cluster.resolver.mode === 'enforce'
  const ofNode = origin.kind === 'node' ? origin.partition : defaultPartition
  const partition = route.scope === 'token' ? home : named || (home === defaultPartition ? ofNode : home)
  const agent = partitions.get(partition)
  if (isEnforced && route.scope !== 'login') {
    // Send an unknown token to the default partition, which refuses it with the usual error.
    if (!token) return own
    const mayEnter = partition === home || token.reaches?.(partition) === true || (partition === ofNode && home === defaultPartition)
    const readsExports = route.scope === 'exports' && partition !== home && !(mayEnter && (!agent || mayRead(agent, asking.token(), rest)))
    const atHome = partitions.get(home)
    if (readsExports && atHome && !(mayEnter && !atHome.tables.foreign(partition).exports(rest).value)) return { agent: atHome, partition }
    if (!mayEnter) {
      logRefusal(cluster, asking, token, partition)
      throw noRights(token, partition)
    }
  }
  if (!agent) {
    if (route.scope !== 'login' || !isEnforced) throw badRequest(missingPartition(partition))
    throw route.unknownCredential?.() ?? unknownLogin()
  }
  if (route.method !== 'GET' && partitions.records.read(partition).value?.deletedAt) throw beingDeleted(partition)
  return { agent, partition }
}

/** Validates the partition that the request names. Returns undefined if only the agent's own partition can serve the request. */
function partitionsToChooseFrom(cluster: CommonParts, { route, named }: Asking): PartitionList | undefined {
  const problem = named === '' ? undefined : partitionNameProblem(named)
  if (problem !== undefined) throw badRequest(problem)
  if (named !== '' && named !== cluster.config.partition && isOfOwnNode(route)) throw notHere(named, cluster)
  return named === '' && cluster.partitions?.isEmpty ? undefined : cluster.partitions
}

function logRefusal({ partitions }: CommonParts, { route, from }: Asking, token: Resolved, asked?: string): void {
  const refused = { accessorId: token.accessorId, from: from(), request: `${route.method} ${route.path}` }
  partitions?.get(token.partition ?? defaultPartition)?.acl.denials.noteOutside(refused, asked)
}

/** Whether the token of a request has any rights in a partition. True for all while ACLs are not enforced. */
export function mayEnter({ agent: { resolver }, token }: Pick<CommonCall, 'agent' | 'token'>, partition: string): boolean {
  if (resolver.mode !== 'enforce') return true
  const resolved = resolver.resolve(token)
  if (resolved instanceof MeshError) return false
  return (resolved.partition ?? defaultPartition) === partition || resolved.reaches?.(partition) === true
}

/**
 * Whether the body must be read before authorization, because it may name the partition. This matters only for a token of the default
 * partition: no other token can have rights in the partition that the body names and none in its own.
 */
export function mayMove(cluster: CommonParts, { named, token }: Asking): boolean {
  return named === '' && cluster.partitions?.isEmpty === false && resolvedToken(cluster, token)?.reaches !== undefined
}

/** Undefined while ACLs are off, and for a token that is refused. */
function resolvedToken({ resolver }: CommonParts, token: () => string): Resolved | undefined {
  if (resolver.mode === 'off') return undefined
  try {
    const resolved = resolver.resolve(token())
    return resolved instanceof MeshError ? undefined : resolved
  } catch {
    // A request with two different tokens is refused later, when it is authorized.
    return undefined
  }
}

function mayRead({ resolver }: CommonParts, token: string, service: string): boolean {
  const resolved = resolver.resolve(token)
  return !(resolved instanceof MeshError) && resolved.authorizer.allows('service', 'read', service)
}

/** Whether the route is about the services and checks registered at this agent. */
function isOfOwnNode({ path }: Route): boolean {
  return /^\/v1\/agent\/(?:service|check|health|maintenance)/.test(path) || path === hostSidecarsPath
}

function notHere(partition: string, { config }: CommonParts): MeshError {
  return badRequest(
    `this agent is in the partition ${config.partition}; the services of ${partition} run at its own client agents, or on a node of their own: give sidecar, gateway or run this server as --http-addr, and a gateway on this host also --node NAME`,
  )
}

function noRights({ accessorId }: Resolved, partition: string): MeshError {
  const isAnonymous = accessorId === anonymousAccessorId
  const who = isAnonymous ? 'anonymous token' : `token with AccessorID '${accessorId}'`
  const text = `Permission denied: ${who} lacks permission in partition ${JSON.stringify(partition)}`
  return new MeshError('permission-denied', text, isAnonymous ? { reason: 'token-required' } : {})
}

function ofCluster({ accessorId, partition }: Resolved): MeshError {
  return new MeshError(
    'permission-denied',
    `Permission denied: token with AccessorID '${accessorId}' belongs to the partition ${partition}, and this request is about the whole cluster; ask its operator`,
  )
}
