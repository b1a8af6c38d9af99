/** JWT requirements at an API gateway: collects them from the entries, and checks a request against them. */
import type { ApiGateway, HttpRoute } from '../config/gateway-entry.ts'
import type { JwtRequirement } from '../config/intention-entry.ts'
import { requirementHolds, type TokenReader } from '../authorization/jwt.ts'
import type { EdgeListener } from '../snapshot/edge-listener.ts'

type Policies = Pick<ApiGateway['listeners'][number], 'default' | 'override'>

/** A requirement without providers counts as not set. */
const given = (jwt: JwtRequirement | undefined): JwtRequirement[] => (jwt?.providers.length ? [jwt] : [])

/** Returns the `Override` policy of each listener, plus the rule's own requirement or, if it has none, the listeners' `Default` policies. */
export function requirementsOf(own: JwtRequirement | undefined, listeners: readonly Policies[]): JwtRequirement[] {
  const ofRule = given(own)
  return [
    ...listeners.flatMap(each => given(each.override?.jwt)),
    ...(ofRule.length > 0 ? ofRule : listeners.flatMap(each => given(each.default?.jwt))),
  ]
}

export function providersOfEntry(entry: ApiGateway | HttpRoute): string[] {
  const asked =
    entry.kind === 'api-gateway'
      ? entry.listeners.flatMap(each => [each.default?.jwt, each.override?.jwt])
      : (entry.rules ?? []).map(({ filters }) => filters.jwt)
  return namesOf(asked.flatMap(given))
}

export function providersOfListeners(listeners: readonly EdgeListener[]): string[] {
  return namesOf(listeners.flatMap(({ hosts }) => hosts.flatMap(({ rules }) => rules.flatMap(({ jwt }) => jwt ?? []))))
}

function namesOf(requirements: readonly JwtRequirement[]): string[] {
  return [...new Set(requirements.flatMap(({ providers }) => providers.map(({ name }) => name)))]
}

/**
 * Returns the status that rejects the request: 401 without a valid JWT, or 403 if its claims do not match. Returns undefined if all
 * requirements are met.
 */
export function tokenRefusal(requirements: readonly JwtRequirement[], tokens: TokenReader | undefined): 401 | 403 | undefined {
  const unmet = requirements.find(each => !requirementHolds(each, tokens))
  return unmet && (unmet.providers.some(({ name }) => tokens?.claims(name) !== undefined) ? 403 : 401)
}
