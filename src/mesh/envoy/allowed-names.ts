/**
 * Turns the intentions of a TCP service into certificate matchers, which reject callers during the TLS handshake. Envoy's RBAC filter
 * decides only at the caller's first byte, so a denied caller that sends nothing would receive whatever the app sends first. RBAC still
 * decides after the handshake, and these matchers allow every caller that RBAC allows.
 */
import type { CallerRules } from '../authorization/authorize.ts'
import { quoted, regex, type Json } from './forms.ts'
import { idPattern, inGroups, spelled } from './rbac.ts'
import { connectionRule } from './request-rules.ts'

/** Maximum total length of the denied names. A longer regex would exceed the memory that RE2 allows. */
const maxDeniedLength = 16_000

export function allowedNames(sides: readonly CallerRules[], problems: Set<string>): Json[] {
  const matchers = sides.flatMap(side => {
    const spellings = side.named.flatMap(group => [...group.spellings])
    const patterns = inGroups(spellings.filter(([, source]) => connectionRule(source)).map(([name]) => spelled(name)))
    for (const { spellings: own, others } of side.named)
      if (others && connectionRule(others)) patterns.push(`(?i:${[...own.keys()].map(spelled).join('|')})`)
    if (side.otherwise ? connectionRule(side.otherwise) : side.defaultAllow) {
      const denied = spellings.filter(([, source]) => !connectionRule(source)).map(([name]) => encodeURIComponent(name).toLowerCase())
      const fits = denied.join('').length <= maxDeniedLength
      if (!fits) problems.add('too many callers are denied to refuse their handshakes, so they can read what the app sends first; deny *')
      patterns.push(`(?i:${allBut(fits ? denied : [])})`)
    }
    return patterns.map(names => regex(idPattern(side, names)))
  })
  // An empty list would accept every certificate, so match an identity that nobody has.
  return matchers.length > 0 ? matchers : [{ exact: 'spiffe://nobody' }]
}

/** Returns a regex that matches every string except `texts`. RE2 has no negative lookahead, so the regex follows their common prefixes. */
export function allBut(texts: readonly string[]): string {
  const rests = new Map<string, string[]>()
  for (const text of texts) if (text !== '') rests.set(text[0]!, [...(rests.get(text[0]!) ?? []), text.slice(1)])
  const firsts = [...rests.keys()].map(each => `\\x{${each.charCodeAt(0).toString(16)}}`).join('')
  const ways = [`${firsts ? `[^${firsts}]` : '.'}.*`, ...[...rests].map(([first, rest]) => quoted(first) + allBut(rest))]
  return `(?:${ways.join('|')})${texts.includes('') ? '' : '?'}`
}
