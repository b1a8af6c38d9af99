/** Names a decision and its caller in the words of `why`. Metrics, logs, traces and `tap` use the same words. */
import { forwardedUri, type Authorizer, type Decision } from '../authorize.ts'
import type { ServiceName, WhyCode } from './why-report.ts'

/** Undefined if the call is allowed and not audited. */
export function decisionCode({ allow, audited, malformed, unproven, expired, reason, permission }: Decision): WhyCode | undefined {
  if (audited) return 'audited'
  if (allow) return undefined
  if (malformed) return 'malformed-path'
  if (unproven) return 'token-needed'
  if (expired) return 'certificate-expired'
  if (reason === 'identity') return 'unknown-identity'
  if (reason !== 'intention') return 'denied-by-default'
  return permission === undefined ? 'denied' : 'denied-permission'
}

/** The service that was authorized; its name is empty if there is none. `xfcc`: only if a gateway of this cluster sent it. */
export function callerOf(authorizer: Authorizer, uri: string, xfcc: string | undefined): ServiceName {
  const principal = authorizer.identify((xfcc === undefined ? undefined : forwardedUri(xfcc)) ?? uri)
  const service = principal?.identity.kind === 'service' ? principal.identity.service : ''
  return { service, peer: principal?.peer ?? '', ...(principal?.partition && { partition: principal.partition }) }
}
