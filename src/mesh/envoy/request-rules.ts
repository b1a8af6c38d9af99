/** Translates an intention source's conditions on a request into one Envoy RBAC permission. It decides like permission.ts, or is stricter. */
import { limitedBy } from '../authorization/permission.ts'
import type { JwtRequirement, Permission } from '../config/intention-entry.ts'
import { compileHeader, compileRegex, never } from '../match/header-match.ts'
import { derivedForms, differsDecoded, formsOf, withAndWithoutSlash, withFinalSlash, type PathForm } from '../match/path.ts'
import type { Intentions } from '../snapshot/snapshot.ts'
import { regex, type Json } from './forms.ts'
import { headerMatcher, methodMatcher, valuePattern } from './matchers.ts'
import { overrideMetadata } from './override-script.ts'
import { pathMetadata } from './path-forms.ts'
import { tokenMetadata } from './tokens.ts'

/** An Envoy `Permission`, or a boolean if the result is the same for every request. */
export type Condition = Json | boolean
type Source = Intentions['sources'][number]

/** One form of the request's path to check. */
interface Form {
  name: PathForm
  /** True if the path matches `plainPath`, so that it is read from the request instead of the script's metadata. */
  isPlain: boolean
  /** Holds if the form need not be checked. */
  isSkipped: Condition
}

function joined(conditions: readonly Condition[], neutral: boolean): Condition {
  if (conditions.includes(!neutral)) return !neutral
  const rules = conditions.filter(each => each !== neutral)
  return rules.length > 1 ? { [neutral ? 'and_rules' : 'or_rules']: { rules } } : (rules[0] ?? neutral)
}
const all = (...conditions: Condition[]) => joined(conditions, true)
const any = (...conditions: Condition[]) => joined(conditions, false)
export const not = (condition: Condition): Condition => (typeof condition === 'boolean' ? !condition : { not_rule: condition })

const metadata = (filter: string, keys: readonly string[], value: Json): Json => ({
  metadata: { filter, path: keys.map(key => ({ key })), value },
})

/** Whether a source allows connections to a service whose protocol is not HTTP. */
export function connectionRule({ audit, action, permissions = [], jwt }: Source): boolean {
  return audit === true || (action === 'allow' && permissions.length === 0 && jwt === undefined)
}

/** Pass `isPlain` to build the rule for paths that match `plainPath`. The rule for other paths reads the metadata of the path script. */
export function requestRule(
  source: Pick<Source, 'audit' | 'action' | 'permissions' | 'jwt'>,
  defaultAllow: boolean,
  isPlain: boolean,
  joinsHeaders = false,
): Condition {
  const { audit, action, permissions = [], jwt } = source
  if (audit === true) return true
  const proven = jwt === undefined || hasToken(jwt)
  if (permissions.length === 0) return all(proven, action === 'allow')
  const common = all(
    proven,
    ...noOverrides(permissions),
    ...readableHeaders(permissions),
    ...(joinsHeaders ? noHiddenValues(permissions) : []),
  )
  // Require the script's metadata. Without it, a deny rule would match no path.
  const wasRead = isPlain || metadata(pathMetadata, ['skip_decoded'], { present_match: true })
  const forms = formsToCheck(permissions, isPlain)
  return all(common, wasRead, ...forms.map(form => any(form.isSkipped, allowedIn(form, permissions, defaultAllow))))
}

/** Holds if the denial at `index` is the first that matches some form of the path. An index beyond the list stands for no match. */
export function matchesFirst(denials: readonly Permission[], index: number, isPlain: boolean): Condition {
  const isFirstIn = (form: Form) => {
    const matches = denials.map(each => matchOf(each, form)).map(each => any(each.matches, each.matchesLeniently))
    return all(not(form.isSkipped), matches[index] ?? true, not(any(...matches.slice(0, index))))
  }
  return any(...formsToCheck(denials, isPlain).map(isFirstIn))
}

function formsToCheck(permissions: readonly Permission[], isPlain: boolean): Form[] {
  const alwaysDecodes = permissions.some(({ http }) => differsDecoded(http))
  return (['raw', ...derivedForms] as const).flatMap((name): Form | [] => {
    if (name === 'raw' || (name === 'decoded' && alwaysDecodes)) return { name, isPlain, isSkipped: false }
    return isPlain ? [] : { name, isPlain, isSkipped: metadata(pathMetadata, [`skip_${name}`], { bool_match: true }) }
  })
}

/** The first permission that matches decides; `otherwise` if none does. */
function allowedIn(form: Form, permissions: readonly Permission[], otherwise: boolean): Condition {
  const ways: Condition[] = []
  const stops: Condition[] = []
  for (const permission of permissions) {
    const { matches, matchesLeniently, isBroken } = matchOf(permission, form)
    const { jwt } = permission
    const isAllowing = permission.action === 'allow' && !isBroken
    const allows = isAllowing ? jwt === undefined || hasToken(jwt) : otherwise && jwt !== undefined && not(hasToken(jwt))
    ways.push(all(matches, allows, not(any(...stops))))
    if (allows !== true) stops.push(matches)
    const refuses = jwt === undefined ? !isAllowing : isAllowing ? not(hasToken(jwt)) : hasToken(jwt)
    stops.push(all(matchesLeniently, refuses))
  }
  return any(...ways, all(otherwise, not(any(...stops))))
}

/** A part that cannot be compiled is left out, and the permission then denies. */
function matchOf({ http = {} }: Permission, form: Form): { matches: Condition; matchesLeniently: Condition; isBroken: boolean } {
  const { pathExact, pathPrefix, pathRegex, methods = [], header = [] } = http
  const headers = header.filter(each => compileHeader(each) !== never)
  const hasRegex = !pathExact && !pathPrefix && Boolean(pathRegex)
  const isBadRegex = hasRegex && compileRegex(pathRegex!) === undefined
  const at = (path: Json, key: string = form.name) =>
    form.isPlain ? { url_path: { path } } : metadata(pathMetadata, [key], { string_match: path })
  const matchesRegex = (pattern: string) => any(at(regex(pattern)), !form.isPlain && at(regex(pattern), `${form.name}_sent`))
  const wanted = formsOf(pathExact || pathPrefix || '')[form.name]
  const path = hasRegex ? isBadRegex || matchesRegex(pathRegex!) : wanted === '' || at(pathExact ? { exact: wanted } : { prefix: wanted })
  const fields = headers.map(({ invert, ...match }) => {
    const holds = { header: headerMatcher(match) }
    if (!invert) return holds
    return all(match.present === true || { header: headerMatcher({ name: match.name, present: true }) }, not(holds))
  })
  const spellings = pathExact ? withAndWithoutSlash(wanted).map(exact => ({ exact })) : wanted === '' ? [] : [{ prefix: wanted }]
  const withSlash =
    hasRegex && !isBadRegex && compileRegex(withFinalSlash(pathRegex!)) !== undefined && matchesRegex(withFinalSlash(pathRegex!))
  const matching = (condition: Condition) => all(methods.length === 0 || { header: methodMatcher(methods) }, condition, ...fields)
  return {
    matches: matching(path),
    matchesLeniently: matching(any(withSlash, ...spellings.map(each => at({ ...each, ignore_case: true })))),
    isBroken: isBadRegex || headers.length < header.length,
  }
}

/** Requires that a request replaces no method or path that the permissions limit. It also fails if override-script.ts has not run. */
function noOverrides(permissions: readonly Permission[]): Condition[] {
  const limited = limitedBy(permissions)
  return (['methods', 'paths'] as const)
    .filter(part => limited?.[part])
    .map(part => metadata(overrideMetadata, [part], { bool_match: false }))
}

/** Envoy's regexes never match a header value that is invalid UTF-8, so such a value would evade a deny rule. These conditions refuse it. */
function readableHeaders(permissions: readonly Permission[]): Condition[] {
  const names = permissions.flatMap(({ http }) => (http?.header ?? []).filter(each => each.regex && compileHeader(each) !== never))
  return [...new Set(names.map(({ name }) => name.toLowerCase()))].map(name =>
    any(not({ header: headerMatcher({ name, present: true }) }), { header: headerMatcher({ name, regex: '(?s).*' }) }),
  )
}

/**
 * If Envoy joins repeated headers with commas, a second value could hide one that a permission excludes. These conditions refuse a list
 * that contains an excluded value.
 */
function noHiddenValues(permissions: readonly Permission[]): Condition[] {
  const excluded = permissions.flatMap(({ action, http }) =>
    (http?.header ?? []).filter(each => !each.present && (action === 'allow') === (each.invert === true) && compileHeader(each) !== never),
  )
  return excluded.map(match => {
    const element = `(?:${valuePattern(match)})`
    return not({ header: headerMatcher({ name: match.name, regex: `.*,${element}(?:,.*)?|${element},.*` }) })
  })
}

export function hasTokens(requirements: readonly JwtRequirement[]): Condition {
  return all(...requirements.map(hasToken))
}

function hasToken({ providers }: JwtRequirement): Condition {
  return any(
    ...providers.map(({ name, verifyClaims = [] }) => {
      const { filter, header, claims } = tokenMetadata(name)
      const asked = verifyClaims.map(({ path, value }) => {
        const values = valuesOf(value).flatMap(each => [each, { list_match: { one_of: each } }])
        return path.length > 0 && any(...values.map(each => metadata(filter, [claims, ...path], each)))
      })
      return all(metadata(filter, [header, 'alg'], { present_match: true }), ...asked)
    }),
  )
}

/** Returns the matchers for a claim's value. A number or boolean claim matches if its text is equal. */
function valuesOf(text: string): Json[] {
  const number = Number(text)
  return [
    { string_match: { exact: text } },
    ...(Number.isFinite(number) && String(number) === text ? [{ double_match: { exact: number } }] : []),
    ...(text === 'true' || text === 'false' ? [{ bool_match: text === 'true' }] : []),
  ]
}
