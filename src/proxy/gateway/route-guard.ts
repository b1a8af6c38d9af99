/** Applies the intentions of the called name (mesh/authorization/called-name.ts) at a mesh gateway that terminates TLS. */
import { calledHeader, calledPrefix } from '../../mesh/authorization/called-header.ts'
import { needsJwt } from '../../mesh/authorization/called-name.ts'
import { isSameName, nameKey } from '../../mesh/names/service-name.ts'
import type { GatewayPlan } from '../../mesh/plan/plan.ts'
import { denied } from '../http1/request-handler.ts'
import { guestRefusal } from '../inbound/guest-denial.ts'
import { malformedPath } from '../inbound/inbound-authorizer.ts'
import { asSent } from '../inbound/outside-service.ts'
import type { RouteGuard } from '../outbound/outbound-request.ts'

/** Returns the guard for the requests of one connection. */
export function routeGuard(
  plan: () => Pick<GatewayPlan, 'calledNames'>,
  name: string,
  caller: { name: string; peer: string; isGuest: boolean },
): RouteGuard {
  const [key, prefix] = [nameKey(name), calledPrefix(name)]
  return {
    capture: head => (plan().calledNames.has(key) ? asSent(head) : undefined),
    refusal(sent, target) {
      const rule = isSameName(target, name) ? undefined : plan().calledNames.get(key)?.withoutJwt.ruleOf(caller.peer, caller.name)
      const decision = rule?.authorize(sent)
      if (decision === undefined || decision.allow) return undefined
      return decision.malformed ? malformedPath : caller.isGuest ? guestRefusal(decision, rule!.source) : denied
    },
    tellTarget(sent, head) {
      const source = plan().calledNames.get(key)?.ruleOf(caller.peer, caller.name)?.source
      const duty = needsJwt(source) ? 'jwt' : source?.limits && 'quota'
      head.remove(calledHeader)
      if (duty) head.append(calledHeader, `${prefix}${duty} ${sent.target ?? sent.path}`)
    },
  }
}
