/**
 * Compiles header conditions of intentions and routes. Regexes run on a linear-time engine and match whole values. A condition that cannot
 * be compiled is returned as `never`; the caller decides what that means.
 */
import type { RE2JS } from 're2js'
import { re2js } from '../../lib/text/re2js-on-demand.ts'
import type { HeaderMatch, PermissionHeader } from '../config/entry-members.ts'
import { isAscii, literalPattern, textOf } from './text.ts'

export const matchLimits = { maxRegexLength: 4096 } as const

/** `headers` is flat: lower-case name, value, name, value… For HTTP/2 the host is in `authority` instead. */
export type HeadersMatch = (headers: readonly string[], authority?: string) => boolean

export const never: unique symbol = Symbol('cannot be compiled')

export function compileRegex(pattern: string): RE2JS | undefined {
  if (pattern.length > matchLimits.maxRegexLength) return undefined
  try {
    return re2js().compile(pattern)
  } catch {
    return undefined
  }
}

/** `path` is the path as sent, with escapes, and `text` is its decoded form (`pathText`). The regex may match either. */
export function matchesPath(regex: RE2JS, path: string, text: string): boolean {
  return regex.testExact(text) || (text !== path && regex.testExact(path))
}

/** Expresses `Contains` and `IgnoreCase` as a regex, which Envoys and the proxies of all releases enforce. */
export function plainHeaderMatch({ contains, ignoreCase, ...match }: PermissionHeader): HeaderMatch {
  const { exact, prefix, suffix, ...rest } = match
  const text = contains || (ignoreCase && (exact || prefix || suffix))
  return text
    ? { ...rest, regex: `${exact || prefix ? '' : '.*'}${literalPattern(text, ignoreCase)}${exact || suffix ? '' : '.*'}` }
    : match
}

/** A header match has exactly one condition. `invert` negates it, but a condition on the value never matches a missing header. */
export function compileHeader(match: HeaderMatch): HeadersMatch | typeof never {
  const name = match.name.toLowerCase()
  if (name === '' || name.startsWith(':')) return never
  return name === 'host' ? compileHost(match) : compileField(name, match)
}

/** Apps select a site by host name, ignoring case, the port and a final dot. Rules do the same. */
function compileHost(match: HeaderMatch): HeadersMatch | typeof never {
  const { exact, prefix, suffix, regex } = match
  const lower = { exact: exact?.toLowerCase(), prefix: prefix?.toLowerCase(), suffix: suffix?.toLowerCase() }
  const test = compileField('host', { ...match, ...lower, regex: regex && `(?i)${regex}` })
  if (test === never) return never
  return (headers, authority) => {
    const host = authority ?? headers.find((_, i) => i % 2 === 1 && headers[i - 1] === 'host')
    if (host === undefined) return test([])
    const lower = host.toLowerCase()
    return test(['host', lower, 'host', lower.replace(/\.?(?::\d*)?$/, '')])
  }
}

function compileField(name: string, match: HeaderMatch): HeadersMatch | typeof never {
  const invert = match.invert === true
  if (match.present) return headers => hasHeader(headers, name) !== invert
  const test = compileValue(match)
  if (test === undefined) return never
  return headers => {
    let present = false
    for (let i = 0; i + 1 < headers.length; i += 2) {
      if (headers[i] !== name) continue
      present = true
      // If a header occurs several times, one matching value is enough, as in Envoy 1.40.
      if (test(trimmed(headers[i + 1]!))) return !invert
    }
    return present && invert
  }
}

function compileValue({ exact, prefix, suffix, regex }: HeaderMatch): ((value: string) => boolean) | undefined {
  if (exact) return isAscii(exact) ? value => value === exact : value => textOf(value) === exact
  if (prefix) return isAscii(prefix) ? value => value.startsWith(prefix) : value => textOf(value).startsWith(prefix)
  if (suffix) return isAscii(suffix) ? value => value.endsWith(suffix) : value => textOf(value).endsWith(suffix)
  const pattern = regex ? compileRegex(regex) : undefined
  return pattern && (value => pattern.testExact(textOf(value)))
}

function hasHeader(headers: readonly string[], name: string): boolean {
  for (let i = 0; i < headers.length; i += 2) if (headers[i] === name) return true
  return false
}

/** Removes spaces and tabs at the ends (RFC 9110, 5.5). Other whitespace belongs to the value. */
function trimmed(value: string): string {
  let start = 0
  let end = value.length
  while (start < end && isBlank(value.charCodeAt(start))) start += 1
  while (end > start && isBlank(value.charCodeAt(end - 1))) end -= 1
  return start === 0 && end === value.length ? value : value.slice(start, end)
}

function isBlank(code: number): boolean {
  return code === 0x20 || code === 0x09
}
