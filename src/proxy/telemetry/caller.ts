/** Names the caller of an inbound call, and the rule that denied it, for both authorization and telemetry. */
import { forwardedUri, type Authorizer } from '../../mesh/authorization/authorize.ts'
import type { ServiceName } from '../../mesh/explain/why-report.ts'

/** Names the rule that denied a request. Sent to callers of the own partition only. */
export const denyHeader = 'x-isthmus-deny'

/** The service that was authorized; its name is empty if there is none. `xfcc`: only if a gateway of the own partition sent it. */
export function callerOf(authorizer: Authorizer, uri: string, xfcc: string | undefined): ServiceName {
  const { identity, peer = '', partition } = authorizer.identify((xfcc === undefined ? undefined : forwardedUri(xfcc)) ?? uri) ?? {}
  return identity?.kind === 'service' ? { service: identity.service, peer, partition } : { service: '', peer }
}
