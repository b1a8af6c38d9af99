/** Names the caller of an inbound call, and the rule that denied it, for both authorization and telemetry. */
import { forwardedUri, type Authorizer } from '../../mesh/authorization/authorize.ts'
import type { ServiceName } from '../../mesh/explain/why-report.ts'

/** The response header that names the rule that denied a request. It is sent only to callers in the same partition. */
export const denyHeader = 'x-isthmus-deny'

/**
 * Returns the calling service, with an empty name if the identity is not a service. Pass `xfcc` (X-Forwarded-Client-Cert) only if a gateway
 * of this partition sent it.
 */
export function callerOf(authorizer: Authorizer, uri: string, xfcc: string | undefined): ServiceName {
  const { identity, peer = '', partition } = authorizer.identify((xfcc === undefined ? undefined : forwardedUri(xfcc)) ?? uri) ?? {}
  return identity?.kind === 'service' ? { service: identity.service, peer, partition } : { service: '', peer }
}
