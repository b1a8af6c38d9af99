/** Explains why an upstream gave no connection, with the reason codes that `isthmus why` shows. */
import { markTexts } from '../../mesh/failures/failure-marks.ts'
import type { DialFailure } from '../../lib/dial/connect.ts'
import { hostPort } from '../../lib/net/address.ts'
import type { UpstreamPlan } from '../../mesh/plan/plan.ts'
import { isBehindGateways, type Endpoint } from '../../mesh/snapshot/snapshot.ts'
import { subsetOf } from '../telemetry/call-facts.ts'
import type { Cause } from '../telemetry/request-record.ts'

export interface FailedDial {
  endpoint: Endpoint
  failure: DialFailure
}

const ownGateway = { kind: 'own-gateway' }

export function unreachedCause(plan: UpstreamPlan, last: FailedDial | undefined): Cause {
  const { problem, endpoints, picker, resource, behind } = plan
  if (problem !== undefined) return { reason: problem.code, detail: problem.text }
  if (resource.throughGateways && endpoints.length === 0) return { reason: 'no-gateway', detail: '' }
  if (behind !== undefined && endpoints.length === 0) return { reason: 'no-gateway', detail: markTexts['own-gateway'], mark: ownGateway }
  if (picker.size === 0) {
    const subset = subsetOf(plan)
    const reason = endpoints.length === 0 ? 'no-endpoint' : 'no-healthy-endpoint'
    return subset ? { reason, detail: `${markTexts.subset} ${subset}`, mark: { kind: 'subset' } } : { reason, detail: '' }
  }
  const unreachable = isBehindGateways(resource) ? 'gateway-unreachable' : 'endpoint-unreachable'
  if (last === undefined) return { reason: unreachable, detail: '' }
  const { reason, cause = reason, dateFault, wasAccepted } = last.failure
  const address = hostPort(last.endpoint.address, last.endpoint.port)
  if (dateFault)
    return { reason: dateFault.early ? 'certificate-not-yet-valid' : 'certificate-expired', detail: `${address} ${dateFault.text}` }
  // A gateway resets a connection for which it reaches no instance, and is silent while it waits for one.
  const other = cause === 'ECONNRESET' || wasAccepted ? 'endpoint-unreachable' : unreachable
  const failed: Cause = { reason: reason === 'identity' ? 'wrong-identity' : other, detail: `${address}: ${cause}` }
  return behind === undefined ? failed : { ...failed, detail: `${markTexts['own-gateway']} ${failed.detail}`, mark: ownGateway }
}
