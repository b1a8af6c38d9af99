/** Validation of parts that occur in several kinds of config entries. The functions return Consul's error texts; callers add the prefix. */
import { re2js } from '../../lib/text/re2js-on-demand.ts'
import { messageOf, multiError } from '../../lib/errors.ts'
import type { PermissionHeader } from './entry-members.ts'

export const metaLimits = { pairs: 64, keyLength: 128, valueLength: 512 } as const

export function* metaProblems(meta: Record<string, string> | undefined): Iterable<string> {
  const pairs = Object.entries(meta ?? {})
  if (pairs.length > metaLimits.pairs) yield `Meta exceeds maximum element count ${metaLimits.pairs}`
  for (const [key, value] of pairs) {
    if (key.length > metaLimits.keyLength) yield `Meta key ${JSON.stringify(key)} exceeds maximum length ${metaLimits.keyLength}`
    if (value.length > metaLimits.valueLength) {
      yield `Meta value for key ${JSON.stringify(key)} exceeds maximum length ${metaLimits.valueLength}`
    }
  }
}

export function several(problems: Iterable<string>): string | undefined {
  const all = [...problems]
  return all.length > 0 ? multiError(all) : undefined
}

interface PathMatch {
  pathExact?: string | undefined
  pathPrefix?: string | undefined
  pathRegex?: string | undefined
}

export function pathProblem({ pathExact, pathPrefix, pathRegex }: PathMatch): string | undefined {
  if (pathExact && !pathExact.startsWith('/')) return `PathExact doesn't start with '/': ${JSON.stringify(pathExact)}`
  if (pathPrefix && !pathPrefix.startsWith('/')) return `PathPrefix doesn't start with '/': ${JSON.stringify(pathPrefix)}`
  const problem = pathRegex ? regexProblem(pathRegex) : undefined
  return problem === undefined ? undefined : `PathRegex is not a valid regular expression: ${problem}`
}

/** Longest value with `Contains` or `IgnoreCase`. The value is compiled into a regex, which must stay within `matchLimits`. */
const maxLiteralLength = 1000

export function headerProblem({ name, present, exact, prefix, suffix, regex, contains, ignoreCase }: PermissionHeader): string | undefined {
  if (name === '') return 'missing required Name field'
  if ([present, exact, prefix, suffix, regex, contains].filter(Boolean).length !== 1) {
    return `should only contain one of Present, Exact, Prefix, Suffix, ${contains ? 'Contains, ' : ''}or Regex`
  }
  if (ignoreCase && (present || regex)) return 'IgnoreCase needs Exact, Prefix, Suffix, or Contains; begin a Regex with (?i) instead'
  if ((contains || ignoreCase) && (contains || exact || prefix || suffix)!.length > maxLiteralLength)
    return `a value with Contains or IgnoreCase may have ${maxLiteralLength} characters at most`
  const problem = regex ? regexProblem(regex) : undefined
  return problem === undefined ? undefined : `Regex is not a valid regular expression: ${problem}`
}

/** Consul accepts only the first line. The others are QUERY, and the methods of WebDAV, CalDAV and Subversion. */
const knownMethods = new Set(
  `GET HEAD POST PUT PATCH DELETE CONNECT OPTIONS TRACE
  QUERY PROPFIND PROPPATCH MKCOL COPY MOVE LOCK UNLOCK REPORT SEARCH ACL MKCALENDAR MKACTIVITY CHECKOUT CHECKIN MERGE`.split(/\s+/),
)

export function methodsProblem(methods: readonly string[]): string | undefined {
  const seen = new Set<string>()
  for (const method of methods) {
    if (!knownMethods.has(method)) return `Methods contains an invalid method ${JSON.stringify(method)}`
    if (seen.has(method)) return `Methods contains ${JSON.stringify(method)} more than once`
    seen.add(method)
  }
  return undefined
}

/** Patterns run on the linear-time engine. Syntax that it does not support is refused at the write, rather than at the first request. */
export function regexProblem(pattern: string): string | undefined {
  try {
    re2js().compile(pattern)
    return undefined
  } catch (error) {
    return messageOf(error)
  }
}

/** A restriction that no proxy would enforce, and what to do instead. */
export interface Unenforced {
  text: string
  advice: string
}
