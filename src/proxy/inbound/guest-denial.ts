/**
 * Builds the response that tells a guest (a partner that calls with client certificates) why its request is denied. A peer can look up in
 * its own cluster what is shared with it, but a guest has only the response.
 */
import type { Authorizer, Decision, Principal } from '../../mesh/authorization/authorize.ts'
import { expiryMsOf } from '../../mesh/config/intention-entry.ts'
import { hasExpired } from '../../mesh/sharing/shares.ts'
import { denied, type Refused } from '../http1/request-handler.ts'
import { denyHeader } from '../telemetry/caller.ts'

export function guestDenial(decision: Decision, caller: Principal, authorizer: Authorizer): Refused {
  const cause = causeOf(decision, authorizer.sourceOf(caller))
  return { ...denied, body: `isthmus: ${cause}\n`, headers: [denyHeader, cause] }
}

function causeOf({ unproven }: Decision, source: ReturnType<Authorizer['sourceOf']>): string {
  if (source && (hasExpired(source) || expiryMsOf(source) <= Date.now())) return 'the share has expired'
  if (unproven) return 'the share needs a valid token'
  return source?.permissions?.length ? 'the share does not include this path or method' : 'the service is not shared with this caller'
}
