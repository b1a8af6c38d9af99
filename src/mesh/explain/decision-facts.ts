/** Names a decision in the words of `why`. Metrics, logs, traces and `tap` use the same words. */
import type { Decision } from '../authorization/authorize.ts'
import type { FailureReason, WhyCode } from '../failures/failure-reasons.ts'

/** Returns the reason code of a decision, or undefined if the call is allowed and not audited. */
export function decisionCode({
  allow,
  audited,
  malformed,
  unproven,
  expired,
  reason,
  permission,
}: Decision): (WhyCode & FailureReason) | undefined {
  if (audited) return 'audited'
  if (allow) return undefined
  if (malformed) return 'malformed-path'
  if (unproven) return 'token-needed'
  if (expired) return 'certificate-expired'
  if (reason === 'identity') return 'unknown-identity'
  if (reason !== 'intention') return 'denied-by-default'
  return permission === undefined ? 'denied' : 'denied-permission'
}
