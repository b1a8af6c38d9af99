/**
 * The HTTP API of an agent, as types. Each key is the method and path pattern of a route, and its value declares:
 * - `request`: the zod schema of a body in Consul's JSON, or else the body's type.
 * - `response`: the type of a JSON response; `undefined` for an empty body.
 * - `content`: the media types of responses that are not JSON.
 *
 * The compiler checks handlers and clients against these declarations, and the build derives OpenAPI's responses from them. A route of Consul
 * that isthmus does not call may leave out its request, and may have the response `unknown`.
 */
import type * as z from 'zod'
import type { WireInput } from '../../lib/wire-form.ts'
import type { AclApi } from './acl.ts'
import type { AgentApi } from './agent.ts'
import type { CatalogApi } from './catalog.ts'
import type { ConfigApi, ConfigApiByKind } from './config.ts'
import type { ConnectApi } from './connect.ts'
import type { KvApi } from './kv.ts'
import type { OperatorApi } from './operator.ts'
import type { FilledPath } from './path.ts'
import type { PeeringApi } from './peering.ts'
import type { ProxyApi } from './proxies.ts'

export interface Api extends AclApi, AgentApi, CatalogApi, ConfigApi, ConnectApi, KvApi, OperatorApi, PeeringApi, ProxyApi {}

/** Clients may also name special cases of a route, whose responses are known more exactly. */
interface ClientApi extends Api, ConfigApiByKind {}

export type Method = 'GET' | 'PUT' | 'POST' | 'DELETE'

type PatternIn<Key, M extends Method> = Key extends `${M} ${infer Pattern}` ? Pattern : never
type Filled<Pattern> = Pattern extends `${string}${':' | '*'}${string}` ? FilledPath<Pattern> : Pattern

/** The path patterns of the routes with a method. */
export type RoutePattern<M extends Method> = PatternIn<keyof Api, M>
export type ClientPattern = PatternIn<keyof ClientApi, Method>
/** The paths that a client may request with a method. */
export type RequestPath<M extends Method> = Filled<PatternIn<keyof ClientApi, M>> & string

export type Declared<
  M extends Method,
  Path extends string,
> = ClientApi[`${M} ${Path extends FilledPath<infer Pattern extends string> ? Pattern : Path}` & keyof ClientApi]

export type RequestOf<M extends Method, Path extends string> = BodyOf<Declared<M, Path>>
export type ResponseOf<M extends Method, Path extends string> = JsonOf<Declared<M, Path>>

type BodyOf<Route> = Route extends { request: infer Body } ? (Body extends z.ZodType ? WireInput<Body> : Body) : undefined
type JsonOf<Route> = Route extends { response: infer Json } ? Exclude<Json, undefined> : never
