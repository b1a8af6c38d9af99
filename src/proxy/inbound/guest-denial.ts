/**
 * Builds the response that tells a guest (a partner that calls with client certificates) why its request is denied. A peer can look up in
 * its own cluster what is shared with it, but a guest has only the response.
 */
import { refusalFields } from '../../mesh/failures/refusal-header.ts'
import { forwardedUri, type Authorizer, type Decision } from '../../mesh/authorization/authorize.ts'
import { expiryMsOf } from '../../mesh/config/intention-entry.ts'
import { isGuestTrustDomain } from '../../mesh/names/guest-names.ts'
import { parseSpiffeId } from '../../mesh/names/spiffe.ts'
import { denied, type Refused } from '../http1/request-handler.ts'
import { denyHeader } from '../telemetry/caller.ts'
import { hasExpired } from '../../mesh/sharing/share-state.ts'

/**
 * The cause for a guest to which the service is not exported. An expiry removes the export, so the two cases look the same. The mesh
 * gateway normally refuses such a request, but the sidecar does if it learns of the change first.
 */
export const notExportedToGuest = 'the service is not shared with this guest, or its share has expired'

/** Returns undefined unless the caller is a guest. Pass `xfcc` (X-Forwarded-Client-Cert) only if a gateway of this partition sent it. */
export function guestDenial(decision: Decision, xfcc: string | undefined, authorizer: Authorizer): Refused | undefined {
  const uri = xfcc === undefined ? undefined : forwardedUri(xfcc)
  if (uri === undefined) return undefined
  const caller = authorizer.identify(uri)
  if (!isGuestTrustDomain((caller?.identity ?? parseSpiffeId(uri))?.trustDomain ?? '')) return undefined
  return caller ? guestRefusal(decision, authorizer.sourceOf(caller)) : withCause(notExportedToGuest)
}

export function guestRefusal(decision: Decision, source: ReturnType<Authorizer['sourceOf']>): Refused {
  return withCause(causeOf(decision, source))
}

function withCause(cause: string): Refused {
  return { ...denied, body: `isthmus: ${cause}\n`, headers: [denyHeader, cause, ...refusalFields({ reason: 'intention', rule: cause })] }
}

function causeOf({ unproven }: Decision, source: ReturnType<Authorizer['sourceOf']>): string {
  if (source && (hasExpired(source) || expiryMsOf(source) <= Date.now())) return 'the share has expired'
  if (unproven) return 'the share needs a valid token'
  return source?.permissions?.length ? 'the share does not include this path or method' : 'the service is not shared with this caller'
}
