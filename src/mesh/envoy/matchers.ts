/** Conditions of routes and permissions on the headers of a request, with the meaning that they have in match/header-match.ts. */
import type { HeaderMatch } from '../config/entry-members.ts'
import { quoted, regex, type Json } from './forms.ts'

const finalDotAndPort = String.raw`\.?(?::\d*)?`

export function headerMatcher(match: HeaderMatch): Json {
  const lower = match.name.toLowerCase()
  const name = lower === 'host' ? ':authority' : lower
  if (match.present) return { name, present_match: match.invert !== true }
  return { name, string_match: lower === 'host' ? hostMatcher(match) : valueMatcher(match), invert_match: match.invert }
}

export function methodMatcher(methods: readonly string[]): Json {
  return { name: ':method', string_match: regex(methods.map(each => quoted(each.toUpperCase())).join('|')) }
}

function valueMatcher({ exact, prefix, suffix, regex: pattern = '' }: HeaderMatch): Json {
  return exact ? { exact } : prefix ? { prefix } : suffix ? { suffix } : regex(pattern)
}

export function valuePattern({ exact, prefix, suffix, regex: pattern = '' }: HeaderMatch): string {
  return exact ? quoted(exact) : prefix ? `${quoted(prefix)}.*` : suffix ? `.*${quoted(suffix)}` : pattern
}

function hostMatcher(match: HeaderMatch): Json {
  return regex(`(?i)(?:${valuePattern(match)})${finalDotAndPort}`)
}
