/**
 * The steps of `why` that differ if the caller belongs to a guest (a partner that runs no mesh and calls with client certificates). The
 * guest's credentials take the place of a peering and its CA roots, and a mesh gateway always terminates TLS.
 */
import { type AdviceText, isthmus } from '../../lib/text/advice.ts'
import { guestHost, guestHostProblem } from '../names/guest-names.ts'
import { nameKey, someCaller } from '../names/service-name.ts'
import type { Guest } from '../peering/guest.ts'
import type { GatewayPlan } from '../plan/plan.ts'
import type { ServiceName, WhyStep } from './why-report.ts'
import type { WhyScene } from './why-scene.ts'

export function guestCredentialStep({ service, peer }: ServiceName, guest: Guest, scene: WhyScene): WhyStep {
  const isAny = service === '*' || service === someCaller
  const callers = guest.callers.filter(each => isAny || each.name === service)
  const next = isthmus`guest update ${peer} --caller ${isAny ? 'NAME' : service}=@FILE`
  if (callers.length === 0) {
    const known = guest.callers.map(each => each.name).join(', ')
    const text = known ? `the guest ${peer} has no caller ${service}; its callers: ${known}` : `the guest ${peer} has no callers`
    return { step: 'trust', state: 'failed', code: 'guest-refused', text, next }
  }
  const [pins, names] = [callers.flatMap(each => each.certificates), callers.flatMap(each => each.subjectAltNames)]
  const certificates = scene.certificates([...pins, ...(names.length > 0 ? guest.cas : [])])
  const ways = [...(pins.length > 0 ? ['a pinned certificate'] : []), ...names.map(name => `${name} from the guest's CA`)]
  const subject = `${isAny ? 'a caller' : service} is identified by ${ways.join(' or ')}`
  const unexpired = certificates.filter(each => !each.expired)
  const from = unexpired.map(each => each.notBefore).sort()[0]
  if (from !== undefined && Date.parse(from) > scene.nowMs) {
    const advice = 'wait until then, or have the partner set its clock and make a new certificate'
    return {
      step: 'trust',
      state: 'failed',
      code: 'certificate-not-yet-valid',
      text: `${subject}, valid only from ${from}`,
      certificates,
      next: advice,
    }
  }
  const text = `${subject}, valid until ${certificates
    .map(each => each.notAfter)
    .sort()
    .at(-1)}`
  if (unexpired.length > 0) return { step: 'trust', state: 'ok', text, certificates }
  return { step: 'trust', state: 'failed', code: 'certificate-expired', text, certificates, next }
}

/** Returns undefined unless the certificate that a gateway presents to guests makes their calls fail. */
export function guestCertificateStep({ guestCertificateFailure: failure }: WhyScene): WhyStep | undefined {
  const code = failure?.isExpired ? 'certificate-expired' : 'gateway-route-missing'
  return failure && { step: 'gateway', state: 'failed', code, text: failure.text, next: failure.next }
}

/** `upstream` is the upstream or chain that the gateway routes the requests by; undefined if it does not serve the guest. */
export function guestGatewayStep(service: string, guest: string, proxyId: string, plan: GatewayPlan): { step: WhyStep; upstream?: string } {
  const failed = (text: string, next: AdviceText) => ({
    step: { step: 'gateway', state: 'failed', code: 'gateway-route-missing', text, next } as const,
  })
  const domain = plan.self.guests?.domain
  if (domain === undefined)
    return failed(`${proxyId} serves no guests: they have no usable domain`, isthmus`guest configure --domain DOMAIN`)
  const problem = guestHostProblem(service, guest)
  if (problem !== undefined)
    return failed(`a guest cannot call ${service}: ${problem}`, 'share it under another name, with a service-resolver')
  const host = guestHost(service, guest, domain)
  const upstream = plan.routable.get(nameKey(service))
  if (upstream === undefined)
    return failed(`${proxyId} does not serve ${host}`, `it is served once ${service} is shared and has the protocol http, http2 or grpc`)
  return { step: { step: 'gateway', state: 'ok', text: `${proxyId} terminates TLS for ${host} and routes each request` }, upstream }
}
