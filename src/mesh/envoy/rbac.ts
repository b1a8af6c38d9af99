/** The intentions of a service as rules of Envoy's RBAC, which allow what authorize.ts allows. */
import type { CallerRules } from '../authorization/authorize.ts'
import { expiryMsOf } from '../config/intention-entry.ts'
import type { Intentions } from '../snapshot/snapshot.ts'
import { realmOf } from '../names/spiffe.ts'
import type { CalledRules } from './called-names.ts'
import type { Surroundings } from './configuration.ts'
import { quoted, regex, type Json } from './forms.ts'
import { connectionRule, not, requestRule, type Condition } from './request-rules.ts'

type Source = Intentions['sources'][number]
/** The traffic that a set of rules applies to: TCP connections, requests with a plain path (`plainPath`), or requests with any other path. */
export type Judged = 'connection' | 'plain' | 'unusual'

/** Maximum number of names in one regex, which bounds its size. */
const namesInOne = 100
/** Matches one segment of a SPIFFE ID. It excludes the characters that could end an element of X-Forwarded-Client-Cert. */
const segment = String.raw`[^/,;"\s]+`

const and = (...ids: Json[]): Json => (ids.length === 1 ? ids[0]! : { and_ids: { ids } })
const or = (...ids: Json[]): Json => (ids.length === 1 ? ids[0]! : { or_ids: { ids } })
const none = (ids: readonly Json[]): Json[] => (ids.length === 0 ? [] : [{ not_id: or(...ids) }])
const shows = (principal_name: Json): Json => ({ authenticated: { principal_name } })
export const spelled = (name: string) => quoted(encodeURIComponent(name))

/** A group of callers to which the same intention source applies, or the default. */
interface CallerGroup {
  name: string
  peer: string
  source: Source | undefined
  principals: (judged: Judged) => Json[]
}

/** `sides` must begin with the rules for the proxy's own partition. */
export function callerGroups(sides: readonly CallerRules[]): CallerGroup[] {
  return sides.flatMap(side => groupsOf(side, sides))
}

/**
 * Groups the callers of one partition or peer by the intention source that applies to them. All callers for whose source `isMerged` returns
 * true form a single group, which uses the source of the first of them.
 */
function groupsOf(side: CallerRules, sides: readonly CallerRules[], isMerged?: (source: Source) => boolean): CallerGroup[] {
  const origin = side === sides[0] ? '' : side.peer === '' ? `partition:${side.partition}/` : `peer:${side.peer}/`
  const groups: CallerGroup[] = []
  const add = (name: string, source: Source | undefined, names: readonly string[], except: readonly string[] = []) => {
    const principals = (judged: Judged) =>
      waysIn(side, sides, judged).map(({ before, matching }) =>
        and(...before, or(...inGroups(names).map(matching)), ...none(inGroups(except).map(matching))),
      )
    groups.push({ name: origin + name, peer: side.peer, source, principals })
  }
  const merged = new Map<string, Source>()
  const decided: string[] = []
  for (const { spellings, others } of side.named) {
    const exact = [...spellings.keys()].map(spelled)
    for (const [name, source] of spellings) {
      if (isMerged?.(source)) merged.set(spelled(name), source)
      else add(name, source, [spelled(name)])
    }
    const anyCase = `(?i:${exact.join('|')})`
    if (others !== undefined) add(`${others.name} in another case`, others, [anyCase], exact)
    decided.push(...(others === undefined ? exact : [anyCase]))
  }
  if (merged.size > 0) add('all that are allowed', [...merged.values()][0], [...merged.keys()])
  add('*', side.otherwise, [segment], decided)
  return groups
}

export function rbacRules(
  sides: readonly CallerRules[],
  judged: Judged,
  { joinsHeaders }: Pick<Surroundings, 'joinsHeaders'> = {},
  calledNames: readonly CalledRules[] = [],
): Json {
  const policies: Record<string, Json> = {}
  const allow = (name: string, principals: Json[], conditions: readonly Condition[], sources: readonly (Source | undefined)[]) => {
    if (conditions.includes(false)) return
    const rules = conditions.filter(each => each !== true)
    const endMs = Math.min(...sources.map(each => (each ? expiryMsOf(each) : Infinity)))
    const permissions = [rules.length > 1 ? { and_rules: { rules } } : (rules[0] ?? { any: true })]
    policies[name] = { principals, permissions, condition: endMs < Infinity ? beginsBefore(endMs) : undefined }
  }
  for (const side of sides) {
    const ruleOf = (source: Source | undefined): Condition =>
      source === undefined
        ? side.defaultAllow
        : judged === 'connection'
          ? connectionRule(source)
          : requestRule(source, side.defaultAllow, judged === 'plain', joinsHeaders)
    const routed = calledNames.flatMap(called =>
      called.sides.filter(each => each.peer === side.peer).map(each => ({ called, groups: groupsOf(each, sides) })),
    )
    const isDirect = routed.map(({ called }) => not(called.isCalled))
    for (const { name, source, principals } of groupsOf(side, sides, each => !each.expiresAt && ruleOf(each) === true)) {
      const rule = ruleOf(source)
      if (rule === false) continue
      allow(name, principals(judged), [rule, ...isDirect], [source])
      // A call to another name must also pass the intention of that name.
      for (const { called, groups } of routed)
        for (const group of groups) {
          const both = and(or(...principals(judged)), or(...group.principals(judged)))
          const atName = group.source === undefined || ruleOf(called.remaining(group.source, source!))
          const atGateway = !group.source?.losesPaths || called.isAuthorizedByGateway
          allow(`${name} as ${group.name} => ${called.name}`, [both], [called.isCalled, rule, atName, atGateway], [source, group.source])
        }
    }
  }
  return { action: 'ALLOW', policies }
}

/**
 * Builds the CEL expression `request.time < timestamp(...)`, so that Envoy enforces an expiry without the agent. For a connection,
 * `request.time` is its start time.
 */
function beginsBefore(ms: number): Json {
  const time = { id: 2, select_expr: { operand: { id: 3, ident_expr: { name: 'request' } }, field: 'time' } }
  const text = { id: 5, const_expr: { string_value: new Date(ms).toISOString() } }
  return { id: 1, call_expr: { function: '_<_', args: [time, { id: 4, call_expr: { function: 'timestamp', args: [text] } }] } }
}

const start = ({ trustDomain, partition }: CallerRules) => `spiffe://${quoted(realmOf(trustDomain, partition))}`

/** `names` is a regex for the name of the service. */
export function idPattern(side: CallerRules, names: string): string {
  return `${start(side)}/ns/default/dc/${segment}/svc/${names}`
}

export function inGroups(names: readonly string[]): string[] {
  const groups: string[] = []
  for (let at = 0; at < names.length; at += namesInOne) groups.push(`(?:${names.slice(at, at + namesInOne).join('|')})`)
  return groups
}

interface WayIn {
  before: Json[]
  /** `names` is a regex for the name of the service. */
  matching: (names: string) => Json
}

/**
 * Returns the ways to identify a caller: by its own certificate or, for a peer's caller, by the header that a mesh gateway of this
 * partition adds.
 */
function waysIn(side: CallerRules, sides: readonly CallerRules[], judged: Judged): WayIn[] {
  const id = (names: string) => idPattern(side, names)
  const direct: WayIn = { before: onlyOf(side, sides), matching: names => shows(regex(id(names))) }
  if (side.peer === '' || judged === 'connection') return [direct]
  const local = sides[0]!
  const gateway = shows(regex(`${start(local)}/gateway/mesh/dc/[^/]+`))
  const named = (names: string) => ({ header: { name: 'x-forwarded-client-cert', string_match: regex(`[^,]+;URI=${id(names)}(?:,.*)?`) } })
  return [direct, { before: [gateway, ...onlyOf(local, sides)], matching: named }]
}

/**
 * Returns principals that reject forged names. Envoy verifies a certificate by its first URI, but matches each of its names, and copies
 * them into X-Forwarded-Client-Cert without escaping. A peer's CA could add a name of another cluster, or one that looks like a field of
 * that header.
 */
function onlyOf(side: CallerRules, sides: readonly CallerRules[]): Json[] {
  const others = new Set(sides.map(each => each.trustDomain).filter(each => each !== side.trustDomain))
  const fields = side.peer === '' ? [] : [shows({ contains: 'URI=', ignore_case: true })]
  return none([...[...others].map(trustDomain => shows({ prefix: `spiffe://${trustDomain}/` })), ...fields])
}
