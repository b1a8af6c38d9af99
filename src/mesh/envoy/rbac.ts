/** The intentions of a service as rules of Envoy's RBAC, which allow what authorize.ts allows. */
import type { CallerRules } from '../authorize.ts'
import type { Intentions } from '../plan/snapshot.ts'
import { realmOf } from '../spiffe.ts'
import { quoted, regex, type Json } from './forms.ts'
import { connectionRule, requestRule, type Condition } from './request-rules.ts'

type Source = Intentions['sources'][number]
/** What the rules are for: connections, or requests with a plain path or with any other. */
export type Judged = 'connection' | 'plain' | 'unusual'

/** Bounds the size of a regex. */
const namesInOne = 100
/** A part of a SPIFFE id, which cannot end its element of X-Forwarded-Client-Cert. */
const segment = String.raw`[^/,;"\s]+`

const and = (...ids: Json[]): Json => (ids.length === 1 ? ids[0]! : { and_ids: { ids } })
const or = (...ids: Json[]): Json => (ids.length === 1 ? ids[0]! : { or_ids: { ids } })
const none = (ids: readonly Json[]): Json[] => (ids.length === 0 ? [] : [{ not_id: or(...ids) }])
const shows = (principal_name: Json): Json => ({ authenticated: { principal_name } })
const spelled = (name: string) => quoted(encodeURIComponent(name))

/** `sides` begins with the own partition. */
export function rbacRules(sides: readonly CallerRules[], judged: Judged): Json {
  const policies: Record<string, Json> = {}
  for (const side of sides) {
    const origin = side === sides[0] ? '' : side.peer === '' ? `partition:${side.partition}/` : `peer:${side.peer}/`
    const ruleOf = (source: Source | undefined): Condition =>
      source === undefined
        ? side.defaultAllow
        : judged === 'connection'
          ? connectionRule(source)
          : requestRule(source, side.defaultAllow, judged === 'plain')
    const allow = (name: string, rule: Condition, names: readonly string[] | undefined, except: readonly string[] = []) => {
      if (rule === false || names?.length === 0) return
      const principals = waysIn(side, sides, judged).map(({ before, matching }) =>
        and(...before, or(...inGroups(names ?? [segment]).map(matching)), ...none(inGroups(except).map(matching))),
      )
      policies[origin + name] = { principals, permissions: [rule === true ? { any: true } : rule] }
    }
    const otherwise = ruleOf(side.otherwise)
    const open: string[] = []
    const decided: string[] = []
    for (const { spellings, others } of side.named) {
      const exact = [...spellings.keys()].map(spelled)
      for (const [name, source] of spellings) {
        const rule = ruleOf(source)
        if (rule === true) open.push(spelled(name))
        else allow(name, rule, [spelled(name)])
      }
      const anyCase = `(?i:${exact.join('|')})`
      if (others !== undefined) allow(`${others.name} in another case`, ruleOf(others), [anyCase], exact)
      decided.push(...(others === undefined ? exact : [anyCase]))
    }
    allow('all that are allowed', true, open)
    allow('*', otherwise, undefined, decided)
  }
  return { action: 'ALLOW', policies }
}

function inGroups(names: readonly string[]): string[] {
  const groups: string[] = []
  for (let at = 0; at < names.length; at += namesInOne) groups.push(`(?:${names.slice(at, at + namesInOne).join('|')})`)
  return groups
}

interface WayIn {
  before: Json[]
  /** `names` is a regex for the name of the service. */
  matching: (names: string) => Json
}

/** A caller shows its own certificate; one of a peer may also be named by a gateway of the own partition. */
function waysIn(side: CallerRules, sides: readonly CallerRules[], judged: Judged): WayIn[] {
  const start = ({ trustDomain, partition }: CallerRules) => `spiffe://${quoted(realmOf(trustDomain, partition))}`
  const id = (names: string) => `${start(side)}/ns/default/dc/${segment}/svc/${names}`
  const direct: WayIn = { before: onlyOf(side, sides), matching: names => shows(regex(id(names))) }
  if (side.peer === '' || judged === 'connection') return [direct]
  const local = sides[0]!
  const gateway = shows(regex(`${start(local)}/gateway/mesh/dc/[^/]+`))
  const named = (names: string) => ({ header: { name: 'x-forwarded-client-cert', string_match: regex(`[^,]+;URI=${id(names)}(?:,.*)?`) } })
  return [direct, { before: [gateway, ...onlyOf(local, sides)], matching: named }]
}

/** Envoy verifies a certificate by its first URI, but matches each of its names. The CA of a peer could add one of another cluster. */
function onlyOf(side: CallerRules, sides: readonly CallerRules[]): Json[] {
  const others = new Set(sides.map(each => each.trustDomain).filter(each => each !== side.trustDomain))
  return none([...others].map(trustDomain => shows({ prefix: `spiffe://${trustDomain}/` })))
}
