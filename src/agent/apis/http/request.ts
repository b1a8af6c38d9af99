/**
 * Parses what all endpoints read from a request: query, datacenter, namespace, consistency mode, token and JSON body. Errors name the
 * invalid parameter.
 */
import { noNamespaces } from '../../../mesh/names/partition-name.ts'
import type { IncomingMessage } from 'node:http'
import * as z from 'zod'
import { parseDuration } from '../../../lib/duration.ts'
import { MeshError } from '../../../lib/errors.ts'
import { decode, type DecodeIssue } from '../../../lib/shape.ts'
import type { ReadTables } from '../../state/catalog/tables/visible-tables.ts'
import { badRequest } from './errors.ts'
import { parseJson } from './json.ts'
import { httpLimits } from './limits.ts'
import type { CommonCall } from './route.ts'
import { removePartitions } from './partition-members.ts'
import { asksNothing, newerFeatureProblem } from '../../../mesh/config/newer-features.ts'

/** The query string. Flags are set by their presence: the Go client sends `stale=` with an empty value. */
export class Query {
  readonly #values = new Map<string, string[]>()

  add(name: string, value: string): void {
    const values = this.#values.get(name)
    if (values) values.push(value)
    else this.#values.set(name, [value])
  }

  has(name: string): boolean {
    return this.#values.has(name)
  }

  /** The first value, or an empty string, as Go's Values.Get. */
  get(name: string): string {
    return this.#values.get(name)?.[0] ?? ''
  }

  all(name: string): string[] {
    return this.#values.get(name) ?? []
  }
}

/** Undefined for a query that Go's url.ParseQuery rejects: an invalid escape, or a semicolon. */
export function parseQuery(text: string): Query | undefined {
  const query = new Query()
  if (text === '') return query
  const pairs = text.split('&')
  if (pairs.length > httpLimits.queryParams || text.includes(';')) return undefined
  for (const pair of pairs) {
    if (pair === '') continue
    const equals = pair.indexOf('=')
    const name = unescape(equals === -1 ? pair : pair.slice(0, equals))
    const value = equals === -1 ? '' : unescape(pair.slice(equals + 1))
    if (name === undefined || value === undefined) return undefined
    query.add(name, value)
  }
  return query
}

function unescape(text: string): string | undefined {
  if (!text.includes('%') && !text.includes('+')) return text
  try {
    return decodeURIComponent(text.replaceAll('+', ' '))
  } catch {
    return undefined
  }
}

/**
 * The token of a request, from `?token=`, `X-Consul-Token` or `Authorization`, in this order; empty values are skipped. Two different
 * tokens in the same place are refused, so that a reverse proxy and this agent cannot read different tokens.
 */
export function tokenOf(query: Query, headers: IncomingMessage['headersDistinct']): string {
  const bearers = (headers['authorization'] ?? []).flatMap(value => /^bearer +(.+)$/i.exec(value)?.[1]?.trim() || [])
  for (const [place, values] of [
    ['?token=', query.all('token')],
    ['X-Consul-Token', headers['x-consul-token'] ?? []],
    ['Authorization', bearers],
  ] as const) {
    const given = new Set(values)
    if (given.size > 1)
      throw new MeshError('permission-denied', `Permission denied: ${place} is given twice, with different tokens; send one`)
    const [token = ''] = given
    if (token !== '') return token
  }
  return ''
}

const namespaceHint = ` - Namespaces are a Consul Enterprise feature${noNamespaces}`

/** Refuses namespaces other than `default`, in the words of Consul's community edition. */
export function refuseNamespace(query: Query, headers: IncomingMessage['headers']): void {
  const isOther = (name: unknown) => Boolean(name) && name !== 'default'
  if (isOther(query.get('ns'))) throw badRequest(`Invalid query parameter: "ns"${namespaceHint}`)
  if (isOther(headers['x-consul-namespace'])) throw badRequest(`Invalid header: "X-Consul-Namespace"${namespaceHint}`)
}

/** The admin partition in the query, or else in the header, in lower case; empty for none. */
export function askedPartition(query: Query, headers: IncomingMessage['headers']): string {
  return (query.get('partition') || String(headers['x-consul-partition'] ?? '')).toLowerCase()
}

/** Refuses other datacenters with Consul's text. If the datacenter is a peer's, the message says how to read the services of that peer. */
export function checkDatacenter(asked: string, own: string, tables: ReadTables): void {
  if (asked === '' || asked.toLowerCase() === own) return
  const peer = tables.peerings().value.find(each => each.remote.datacenter === asked || each.name === asked)
  const hint = peer ? `: services of peer "${peer.name}" are read with ?peer=${peer.name} on /v1/health/service and /v1/health/connect` : ''
  throw new MeshError('invalid', `No path to datacenter${hint}`)
}

/** Refuses `?peer=` for endpoints that do not support it. `why` says what is not shared between clusters. */
export function refusePeer(call: CommonCall, why: string): void {
  const peer = call.query.get('peer')
  if (peer !== '') throw badRequest(`${why}; ask the cluster of peer ${JSON.stringify(peer)} itself, or leave ?peer= out`)
}

/** The datacenter in the query; `datacenter` takes precedence over `dc`. */
export function askedDatacenter(query: Query): string {
  return query.get('datacenter') || query.get('dc')
}

export interface ReadOptions {
  consistency: 'leader' | 'stale' | 'consistent'
  cached: boolean
  /** Maximum staleness that the client accepts; 0 if the read must see every completed write. */
  maxAgeMs: number
}

/** Defaults for reads, from the agent's configuration. */
export interface ReadDefaults {
  /** `discovery_max_stale`. */
  maxStaleMs: number | undefined
  /** `http_config.use_cache`. */
  useCache: boolean
}

/**
 * Parses the consistency mode. All modes read the same tables; `Freshness` makes non-stale reads wait until the tables hold every completed
 * write.
 */
export function readOptions(query: Query, headers: IncomingMessage['headers'], byDefault: Partial<ReadDefaults> = {}): ReadOptions {
  const consistent = query.has('consistent')
  const cached = query.has('cached')
  let stale = query.has('stale')
  const maxStale = query.get('max_stale')
  let maxStaleMs = maxStale === '' ? undefined : parseDuration(maxStale)
  if (maxStale !== '') {
    if (maxStaleMs === undefined) throw badRequest(`Invalid max_stale value ${JSON.stringify(maxStale)}`)
    stale = true
  }
  if (stale && consistent) throw badRequest('Cannot specify ?stale with ?consistent, conflicting semantics.')
  if (cached && consistent) throw badRequest('Cannot specify ?cached with ?consistent, conflicting semantics.')
  const cacheControl = headers['cache-control']
  const maxCachedMs = cacheControl === undefined ? Number.POSITIVE_INFINITY : maxAgeOf(cacheControl)
  if (byDefault.maxStaleMs && !stale && !consistent && !query.has('leader')) {
    stale = true
    maxStaleMs = byDefault.maxStaleMs
  }
  const isCached = cached && byDefault.useCache !== false
  return {
    consistency: consistent ? 'consistent' : stale ? 'stale' : 'leader',
    cached: isCached,
    // As in Consul, a `max_stale` of 0 means no limit.
    maxAgeMs: stale ? maxStaleMs || Number.POSITIVE_INFINITY : isCached ? maxCachedMs : 0,
  }
}

/** Returns the `max-age` of a Cache-Control header in ms, or Infinity if it has none. */
function maxAgeOf(cacheControl: string): number {
  let maxMs = Number.POSITIVE_INFINITY
  for (const directive of cacheControl.toLowerCase().split(',')) {
    const [name, value] = directive.trim().split('=', 2)
    if ((name === 'max-age' || name === 'stale-if-error') && !/^\d+$/.test(value ?? '')) throw badRequest('Invalid Cache-Control header.')
    if (name === 'max-age') maxMs = Number(value) * 1000
  }
  return maxMs
}

/** A switch that is on if it has no value or a true one. Use it instead of `has` wherever a mistaken `?name=false` would do harm. */
export function boolParam(query: Query, name: string): boolean {
  if (!query.has(name)) return false
  const text = query.get(name)
  const value = text === '' ? true : parseBool(text)
  if (value === undefined) throw badRequest(`Invalid value for ?${name}`)
  return value
}

/** An unsigned integer parameter. Values above 2^53 lose precision, but no index gets that large. */
export function uintParam(query: Query, name: string): number | undefined {
  const value = uint64Param(query, name)
  return value === undefined ? undefined : Number(value)
}

/** A uint64 parameter; undefined if absent. Errors have Go's text. */
export function uint64Param(query: Query, name: string): bigint | undefined {
  if (!query.has(name)) return undefined
  const text = query.get(name)
  if (!/^\d+$/.test(text)) throw new MeshError('invalid', `strconv.ParseUint: parsing ${JSON.stringify(text)}: invalid syntax`)
  const value = BigInt(text)
  if (value > 0xffff_ffff_ffff_ffffn) {
    throw new MeshError('invalid', `strconv.ParseUint: parsing ${JSON.stringify(text)}: value out of range`)
  }
  return value
}

/** As Go's strconv.ParseBool; undefined for any other text. */
export function parseBool(text: string): boolean | undefined {
  if (['1', 't', 'T', 'true', 'TRUE', 'True'].includes(text)) return true
  if (['0', 'f', 'F', 'false', 'FALSE', 'False'].includes(text)) return false
  return undefined
}

export interface BodyTexts {
  /** Text before the cause of an error. */
  prefix: string
  /** Adds a hint to the error for an unknown `Namespace` key, as the catalog endpoints do. */
  namespaceHint?: true
}

/** Decodes a JSON body strictly. One error lists all problems, in the words of Go's decoder where it has them. */
export function decodeBody<S extends z.ZodType>(body: Buffer, schema: S, texts: BodyTexts): z.output<S> {
  const parsed = parseJson(body)
  if (!parsed.ok) throw badRequest(`${texts.prefix}: ${parsed.error}`)
  const list = schema instanceof z.ZodArray
  if (typeof parsed.value !== 'object' || parsed.value === null || Array.isArray(parsed.value) !== list) {
    throw badRequest(`${texts.prefix}: json: cannot unmarshal ${goType(parsed.value)} into ${list ? 'a list' : 'an object'}`)
  }
  let decoded = decode(schema, parsed.value, { ignores: asksNothing })
  // The dispatcher has already chosen the partition from the Partition fields, so remove them and decode again.
  if (!decoded.ok && decoded.issues.some(({ unknownKey }) => unknownKey?.toLowerCase() === 'partition')) {
    removePartitions(
      parsed.value,
      decoded.issues.every(({ path }) => !path.includes('.')),
    )
    decoded = decode(schema, parsed.value, { ignores: asksNothing })
  }
  if (decoded.ok) return decoded.value
  throw badRequest(`${texts.prefix}: ${decoded.issues.map(issue => issueText(issue, texts)).join('; ')}`)
}

function issueText(issue: DecodeIssue, texts: BodyTexts): string {
  if (issue.unknownKey !== undefined) {
    const hint = texts.namespaceHint && issue.unknownKey.toLowerCase() === 'namespace' ? namespaceHint : ''
    return newerFeatureProblem(issue.path) ?? `json: unknown field ${JSON.stringify(issue.unknownKey)}${hint}`
  }
  if (issue.isOfDuration) return issue.message
  return `json: cannot unmarshal ${issue.path === '' ? 'the body' : issue.path}: ${issue.message}`
}

function goType(value: unknown): string {
  return Array.isArray(value) ? 'array' : value === null ? 'null' : typeof value === 'boolean' ? 'bool' : typeof value
}
