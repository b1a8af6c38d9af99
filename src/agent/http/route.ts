/** A row of the route table, and the request that its handler gets. The documentation and tests are made from the table too. */
import type * as z from 'zod'
import type { Origin } from '../../lib/net/origin.ts'
import type { ReadTables } from '../catalog/tables/visible-tables.ts'
import type { Tables } from '../catalog/tables/tables.ts'
import type { Caller } from './caller.ts'
import type { Asked, Needs } from './needs.ts'
import type { ParameterName } from './parameters.ts'
import type { AgentParts } from './parts.ts'
import type { Query, ReadOptions } from './request.ts'
import type { Reply } from './reply.ts'

export type Method = 'GET' | 'PUT' | 'POST' | 'DELETE'

export interface Call {
  /** The parts of the agent. Its tables contain only what the caller may read. */
  readonly agent: Omit<AgentParts, 'tables'> & { readonly tables: ReadTables }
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

export interface Route {
  method: Method
  /** The path pattern: literal text, with `:name` for one segment and a final `*` for the rest. */
  path: string
  /** What the endpoint does, in one line, for the documentation. */
  what: string
  /**
   * Selects the admin partition that serves the route. If absent, the route is cluster-wide.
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
  needs: Needs
  /** Advice on what works without a token. It is added to the error when a client agent cannot reach a server to resolve the token. */
  withoutServer?: string
  handler: (call: Call) => Reply | Promise<Reply>
  /** The query parameters that the handler reads, besides those common to all endpoints. */
  takes?: readonly ParameterName[]
  /** Schema of the JSON body. `bytes`: any content. `upload`: read by the handler, without a size limit. Undefined: the body is ignored. */
  body?: z.ZodType | 'bytes' | 'upload'
  /** Set if the route blocks without `?index=` or `?hash=`. Like blocking queries, it is left out of the latency histogram. */
  isLongPoll?: true
  /** Called when the token of a request is unknown or lacks what `needs` names. */
  onRefused?: (asked: Asked) => void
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
