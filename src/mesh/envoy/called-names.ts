/**
 * Applies the intentions of called names (authorization/called-name.ts) at an Envoy that is the target of their routes. It has no keys for
 * their JWTs, so it refuses the callers that the target's own intention would accept without them. It also refuses those whose permissions
 * neither it nor the gateway can apply.
 */
import { compileIntentions, type CallerRules } from '../authorization/authorize.ts'
import { calledHeader, calledPrefix } from '../authorization/called-header.ts'
import { needsJwt, withoutJwt, type CalledName } from '../authorization/called-name.ts'
import { keepsJwt } from '../authorization/stricter-jwt.ts'
import type { SidecarPlan } from '../plan/plan.ts'
import type { Intentions } from '../snapshot/snapshot.ts'
import { quoted, regex, type Json } from './forms.ts'

type Source = Intentions['sources'][number]

export interface CalledRules {
  name: string
  /** The rules of the peers that the name has intentions for. */
  sides: CallerRules[]
  /** An RBAC permission that matches the calls to the name. No call matches that of two names. */
  isCalled: Json
  /** An RBAC permission that matches those calls to the name which the gateway has authorized itself. */
  isAuthorizedByGateway: Json | false
  /** Returns the part of `called` that the Envoy must check itself, for callers to which `own` applies at the target. */
  remaining: (called: Source, own: Source) => Source
}

export function calledRules({ self, calledNames, inboundRoots, l7 }: SidecarPlan, hasRequests: boolean): CalledRules[] {
  const context = { localTrustDomain: self.trustDomain, peers: inboundRoots, defaultAction: 'deny', httpLike: l7 } as const
  const serverName = (name: string) => ({ requested_server_name: regex(`(?i)${quoted(name)}(?:\\.[^.]+){3}\\.external\\..*`) })
  // A peer chooses the headers of a connection that is passed through, so its server name decides.
  const isPassedThrough = { requested_server_name: { contains: '.external.', ignore_case: true } }
  const header = (name: string, duty: string) => ({ header: { name: calledHeader, string_match: { prefix: calledPrefix(name) + duty } } })
  return [...calledNames].flatMap(([name, { sources, editsRequests }]) => {
    const peers = new Set(sources.map(each => each.peer))
    const all = compileIntentions(sources, context).callerRules()
    const sides = all.filter(each => peers.has(each.peer))
    const byGateway = (duty = '') => ({ and_rules: { rules: [header(name, duty), { not_rule: isPassedThrough }] } })
    const isCalled = hasRequests ? { or_rules: { rules: [serverName(name), byGateway()] } } : serverName(name)
    const remaining = (called: Source, own: Source): Source => {
      if (!keepsJwt(called, own, editsRequests)) return { ...called, action: 'deny', permissions: undefined }
      // Permissions apply to a request as it was sent, which only the gateway has seen.
      const isLeftToGateway = editsRequests && called.permissions?.length
      return withoutJwt(isLeftToGateway ? { ...called, action: 'allow', permissions: undefined } : called)
    }
    const isAuthorizedByGateway = hasRequests && byGateway('quota ')
    return sides.length === 0 ? [] : { name, sides, isCalled, isAuthorizedByGateway, remaining }
  })
}

/** Returns the fields of a mesh gateway's route table that tell the targets which name was called. They apply after a route's own edits. */
export function tellingTargets(name: string, called: CalledName | undefined): Json {
  if (!called?.sources.length) return {}
  const duty = called.sources.some(needsJwt) ? 'jwt' : 'rules'
  const value = `${calledPrefix(name).replaceAll('%', '%%')}${duty} %REQ(:PATH)%`
  return { request_headers_to_add: [{ header: { key: calledHeader, value }, append_action: 'OVERWRITE_IF_EXISTS_OR_ADD' }] }
}
