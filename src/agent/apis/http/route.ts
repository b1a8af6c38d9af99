/** A row of the route table, and the request that its handler gets. The documentation and tests are made from the table too. */
import type * as z from 'zod'
import type { Origin } from '../../../lib/net/origin.ts'
import type { Method, RoutePattern, ResponseOf, Declared } from '../../../wire/api/api.ts'
import type { ReadTables } from '../../state/catalog/tables/visible-tables.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import type { Caller } from '../../identity/acl/caller.ts'
import type { Asked, Needs } from './needs.ts'
import type { ParameterName } from './parameters.ts'
import type { CommonParts, PartitionParts, LocalParts, ServerParts } from './parts.ts'
import type { Query, ReadOptions } from './request.ts'
import type { Reply } from './reply.ts'
import type { Sendable } from './json-text.ts'

/** A request, with the parts that its route can rely on. Those of an admin partition are the default, because most routes have a `scope`. */
export interface Call<Parts extends CommonParts = PartitionParts> {
  /** The parts of the agent. Its tables contain only what the caller may read. */
  readonly agent: Omit<Parts, 'tables'> & { readonly tables: ReadTables }
  /** All data, whatever the caller may read. Use it for decisions, never in a response. */
  readonly unfiltered: Tables
  readonly caller: Caller
  /** The admin partition of the records that the request is about. */
  readonly partition: string
  readonly method: Method
  /** The request path, percent-decoded. */
  readonly path: string
  readonly query: Query
  /** The value of a request header, by its lower-case name. */
  header(name: string): string | undefined
  /** Header names and values as the client sent them. */
  readonly rawHeaders: readonly string[]
  /** The part of the path that `*` matched, percent-decoded; may contain slashes. */
  readonly rest: string
  readonly params: Readonly<Record<string, string | undefined>>
  /** The token's secret; empty without one. */
  readonly token: string
  /** The whole request body; empty for GET. */
  readonly body: Buffer
  /** The request body as a stream, for routes with `body: 'upload'`. */
  readonly upload?: AsyncIterable<Buffer>
  /** The requested consistency mode and caching. */
  readonly read: ReadOptions
  /** Wait times of blocking queries. */
  readonly waits: { defaultMs: number; maxMs: number }
  /** Aborted when the client disconnects or the server closes. */
  readonly signal: AbortSignal
  readonly origin: Origin
  /** `translate_wan_addrs` of the agent that the client sent its request to. */
  readonly translateWanAddrs: boolean
}

export type CommonCall = Call<CommonParts>
export type LocalCall = Call<LocalParts>
export type ServerCall = Call<ServerParts>

/** Whether a server handles the request. Only then may a route that client agents serve too use a server's parts. */
export function isAtServer(call: LocalCall): call is ServerCall
export function isAtServer(call: CommonCall): call is Call
export function isAtServer(call: CommonCall): boolean {
  return call.agent.config.isServer
}

/** The options of a route whose handler needs `Parts` and responds with `Json`. */
export interface RouteOptions<Parts extends CommonParts, Json = unknown> {
  /** What the endpoint does, in one line, for the documentation. */
  what: string
  /**
   * Selects the admin partition that serves the route. If absent, the route is cluster-wide and refuses the tokens of other
   * partitions, so that a new route cannot accidentally give a partition's operator control of the servers.
   * - `partition`: the partition that the request names, else the token's, else the relaying agent's.
   * - `exports`: like `partition`, and tokens of other partitions may read what is exported to them.
   * - `token`: always the token's partition.
   * - `login`: like `partition`, for callers without a token.
   * - `own`: the default partition, for any token.
   */
  scope?: 'partition' | 'exports' | 'token' | 'login' | 'own'
  /**
   * For the scope `login`: the error for a wrong credential, which is also returned for a missing partition. Default: the error of a failed
   * auth method login.
   */
  unknownCredential?: () => Error
  /** The permissions that the token needs. */
  needs: Needs<Parts>
  /** Advice on what works without a token. It is added to the error when a client agent cannot reach a server to resolve the token. */
  withoutServer?: string
  handler: (call: Call<Parts>) => Reply<Json> | Promise<Reply<Json>>
  /** The query parameters that the handler reads, besides those common to all endpoints. */
  takes?: readonly ParameterName[]
  /** Schema of the JSON body. `bytes`: any content. `upload`: read by the handler, without a size limit. Undefined: the body is ignored. */
  body?: z.ZodType | 'bytes' | 'upload'
  /** Set if the route blocks without `?index=` or `?hash=`. Like blocking queries, it is left out of the latency histogram. */
  isLongPoll?: true
  /** Called when the token of a request is unknown or lacks what `needs` names. */
  onRefused?: (asked: Asked<Parts>) => void
  /** Set if the route concerns only this agent: `?dc=` and the consistency modes are ignored. */
  agentLocal?: true
  /** Set if a client agent relays the request to its server, although the route is `agentLocal`. */
  relayed?: true
  /** Set if the route needs the leader's in-memory state. Other servers forward the request to the leader. */
  atLeader?: true
  /**
   * Set if the request need not wait for the latest writes of other servers that share the store: either it concerns only this server, or
   * `commit` catches up where necessary.
   */
  mayLag?: true
  /** Maximum size of the body, or the name of the limit that applies; default: `bodyBytes`. */
  bodyLimit?: number | 'kvValueBytes' | 'txnBytes'
  /**
   * Refuses requests from other machines or through a proxy with this message, before their body is read. Ignored if ACLs deny by default;
   * then only `needs` applies.
   */
  localOnly?: string
  /** Like `localOnly`, but refuses only requests through a proxy. Direct requests from other machines are served. */
  directOnly?: string
  /** Like `localOnly`, but refuses only requests that a client agent relays, so that a compromised node cannot take over the cluster. */
  notRelayed?: string
  /** Set for a route that returns the data of other endpoints. Returns true if these `block_endpoints` prefixes forbid the request. */
  isBlocked?: (prefixes: readonly string[], query: Query) => boolean
  /** Set if the route is not part of Consul's API. Its responses omit the ACL headers. */
  unregistered?: true
  /** The prepared-query endpoints omit OPTIONS from the Allow header of a 405, and answer OPTIONS with JSON. */
  ownOptions?: true
  /** Never compress: the response may contain secrets, or is a stream. */
  plain?: true
}

type ClusterWide = { scope?: 'own' }
type InPartition = { scope: 'partition' | 'exports' | 'token' | 'login' }
type AtServer = { agentLocal?: undefined; relayed?: undefined } | { agentLocal: true; relayed: true }
type AtAnyAgent = { agentLocal: true; relayed?: undefined }

/** The options that say where a route is served also decide which parts its handler gets. */
type PlacedOptions =
  | (RouteOptions<ServerParts> & AtServer & ClusterWide)
  | (RouteOptions<PartitionParts> & AtServer & InPartition)
  | (RouteOptions<LocalParts> & AtAnyAgent & ClusterWide)
  | (RouteOptions<CommonParts> & AtAnyAgent & InPartition)

export type Route = PlacedOptions & { method: Method; path: string }
export type RouteWith<Parts extends CommonParts> = RouteOptions<Parts> & { method: Method; path: string }
/** The fields of a route that do not depend on the parts of its handler. */
export type RouteInfo = Omit<RouteWith<CommonParts>, 'handler' | 'onRefused' | 'needs'> & { needs: Pick<Needs, 'kind'> }

/** The same choice as in `PlacedOptions`. With a conditional type, the compiler's errors name the part or the member that is wrong. */
type PartsAt<Place> = Place extends AtAnyAgent
  ? Place extends ClusterWide
    ? LocalParts
    : CommonParts
  : Place extends ClusterWide
    ? ServerParts
    : PartitionParts

/** If a route's declaration has the schema of its request, `body` must be that schema. */
type DeclaredBody<Declaration> = Declaration extends { request: infer Schema extends z.ZodType } ? { body: Schema } : unknown

/**
 * Builds the row for a route that wire/api declares, and lets the compiler check the row against that declaration. `path` is literal text,
 * with `:name` for one segment and a final `*` for the rest.
 */
export function route<
  M extends Method,
  Path extends RoutePattern<M>,
  Scope extends Route['scope'] = undefined,
  IsLocal extends true | undefined = undefined,
  IsRelayed extends true | undefined = undefined,
>(
  method: M,
  path: Path,
  options: { scope?: Scope; agentLocal?: IsLocal; relayed?: IsRelayed } & NoInfer<
    RouteOptions<PartsAt<{ scope: Scope; agentLocal: IsLocal; relayed: IsRelayed }>, Sendable<ResponseOf<M, Path>>> &
      DeclaredBody<Declared<M, Path>>
  >,
): Route
export function route(method: Method, path: string, options: PlacedOptions): Route {
  return { method, path, ...options }
}

/** Whether a client agent serves the route itself. It relays the requests for all others. */
export function isLocalRoute(route: Route): route is Route & AtAnyAgent {
  return route.agentLocal === true && !route.relayed
}

export function isPartitionRoute(route: Route): route is Route & InPartition {
  return route.scope !== undefined && route.scope !== 'own'
}
