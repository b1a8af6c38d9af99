/**
 * Keeps foreign web pages from an Envoy's loopback port to a peer. The rules are those of match/web-access.ts, except that an Envoy does not
 * know the ports of other partners, and takes every page on loopback for the host's own.
 */
import { formPostPrefix, type WebAccess } from '../match/web-access.ts'
import { extension, quoted, regex, type Json } from './forms.ts'

const and = (...rules: Json[]): Json => ({ and_rules: { rules } })
const or = (...rules: Json[]): Json => ({ or_rules: { rules } })
const not = (rule: Json): Json => ({ not_rule: rule })
const has = (name: string): Json => ({ header: { name, present_match: true } })
const is = (name: string, pattern: string): Json => ({ header: { name, string_match: regex(`(?i)(?:${pattern})`) } })

export function pageFilters(access: WebAccess | undefined, peer: string): Json[] {
  if (access === undefined || access.origins.includes('*')) return []
  const formPaths = access.origins.flatMap(each => (each.startsWith(formPostPrefix) ? quoted(each.slice(formPostPrefix.length)) : []))
  const origins = access.origins.filter(each => !each.startsWith(formPostPrefix) && URL.canParse(each))
  const ownNames = [
    String.raw`(?:[\w-]+\.)*localhost|127(?:\.\d+){3}|\[::1\]|[\w.-]+\.virtual\.${quoted(peer)}\.consul`,
    ...access.hosts.map(each => quoted(each)),
  ]
  const hostOf = (names: readonly string[]) => String.raw`(?:${names.join('|')})\.?(?::\d+)?`
  const ownPage = `(?:${[`https?://${hostOf(ownNames)}`, ...origins.map(each => quoted(each))].join('|')})(?:/.*)?`

  const isFromScript = or(has('sec-fetch-mode'), is('accept-language', String.raw`\*`))
  const isFromBrowser = or(has('sec-fetch-site'), has('origin'), and(has('accept-language'), has('accept-encoding'), not(isFromScript)))
  const isOwnHost = is(':authority', hostOf([...ownNames, ...origins.map(each => quoted(new URL(each).hostname))]))
  const isNavigation = and(is('sec-fetch-mode', 'navigate'), is('sec-fetch-dest', 'document'), not(has('sec-purpose')))
  const isFormPost = and(isNavigation, is('content-type', 'application/x-www-form-urlencoded.*'), {
    url_path: { path: regex(formPaths.join('|') || '^$') },
  })
  const refused = {
    'rebound host': and(isFromBrowser, not(isOwnHost)),
    'foreign origin': and(has('origin'), not(or(is('origin', ownPage), is('sec-fetch-site', 'same-origin'), isFormPost))),
    'foreign page': and(is('sec-fetch-site', 'cross-site'), not(or(has('origin'), is('referer', ownPage), isNavigation))),
  }
  const policies = Object.entries(refused).map(([name, rule]) => [name, { permissions: [rule], principals: [{ any: true }] }])
  return [extension('isthmus.pages', 'filters.http.rbac.v3.RBAC', { rules: { action: 'DENY', policies: Object.fromEntries(policies) } })]
}
