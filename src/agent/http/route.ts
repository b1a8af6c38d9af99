/** A row of the route table, and the request that its handler gets. The documentation and tests are made from the table too. */
import type * as z from 'zod'
import type { Origin } from '../../lib/net/origin.ts'
import type { ReadTables } from '../catalog/visible-tables.ts'
import type { Tables } from '../catalog/tables.ts'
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
  /** Percent-decoded. */
  readonly path: string
  readonly query: Query
  /** The value of a request header, by its lower-case name. */
  header(name: string): string | undefined
  /** Names and values as they were sent. */
  readonly rawHeaders: readonly string[]
  /** What `*` in the path matched, percent-decoded; may contain slashes. */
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
  /** The setting of the agent that the client asked. */
  readonly translateWanAddrs: boolean
}

export interface Route {
  method: Method
  /** Literal, with `:name` for one segment and a final `*` for the rest. */
  path: string
  /** What the endpoint does, in one line, for the documentation. */
  what: string
  /**
   * Absent: the route is about the whole cluster. Otherwise an admin partition serves it (partition-choice.ts). `exports`: tokens of other partitions
   * read what is exported to them. `token`: always that of the token. `login`: for callers without a token. `own`: the default partition, for any token.
   */
  scope?: 'partition' | 'exports' | 'token' | 'login' | 'own'
  /** With the scope `login`: the refusal of a wrong credential, which a missing partition gets, too. Default: that of an auth method. */
  unknownCredential?: () => Error
  /** The permissions that the token needs. */
  needs: Needs
  /** What works without a token, for users of an agent that cannot ask a server what theirs may do. */
  withoutServer?: string
  handler: (call: Call) => Reply | Promise<Reply>
  /** The query parameters that the handler reads, besides those common to all endpoints. */
  takes?: readonly ParameterName[]
  /** Schema of the JSON body. `bytes`: any content. `upload`: read by the handler, without a size limit. Undefined: the body is ignored. */
  body?: z.ZodType | 'bytes' | 'upload'
  /** Waits for a change without `?index=` or `?hash=`. Like blocking queries, it is left out of the histogram of durations. */
  isLongPoll?: true
  /** Called when the token of a request is unknown or lacks what `needs` names. */
  onRefused?: (asked: Asked) => void
  /** Concerns only this agent: `?dc=` and the consistency modes are ignored. */
  agentLocal?: true
  /** An agent without the cluster's data relays it to its server, although it is `agentLocal`. */
  relayed?: true
  /** Depends on what only the leading server has in memory: the others pass the request on to it. */
  atLeader?: true
  /**
   * Where several servers share a store, the request is answered without waiting for what the others wrote last: it is about this server, or `commit` catches up
   * where it matters.
   */
  mayLag?: true
  /** Maximum size of the body, or the name of the limit that applies; default: `bodyBytes`. */
  bodyLimit?: number | 'kvValueBytes' | 'txnBytes'
  /**
   * Refuses requests from other machines or through a proxy, with this message, before their body is read. Not if ACLs deny by default: then
   * `needs` decides alone.
   */
  localOnly?: string
  /** The same for requests through a proxy, but other machines are served where the agent listens for them. */
  directOnly?: string
  /** The same for requests that the agent of another host relays: one who has taken over a node must not get hold of the cluster. */
  notRelayed?: string
  /** For a route with the data of other endpoints: whether these prefixes of `block_endpoints` forbid the request. */
  isBlocked?: (prefixes: readonly string[], query: Query) => boolean
  /** Not part of Consul's API: its responses lack the headers about ACLs. */
  unregistered?: true
  /** The prepared-query endpoints omit OPTIONS from the Allow header of a 405, and answer OPTIONS with JSON. */
  ownOptions?: true
  /** Never compress: the response may contain secrets, or is a stream. */
  plain?: true
}
