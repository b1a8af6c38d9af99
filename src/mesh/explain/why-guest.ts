/** The steps of `why` that differ for a caller of a guest: its credentials replace the peering and its roots, and a gateway always terminates TLS. */
import { shellWord } from '../../lib/text/shell-word.ts'
import { guestHost, guestHostProblem } from '../names/guest-names.ts'
import { nameKey } from '../names/service-name.ts'
import type { Guest } from '../peering/guest.ts'
import type { GatewayPlan } from '../plan/plan.ts'
import type { ServiceName, WhyStep } from './why-report.ts'
import type { WhyScene } from './why-scene.ts'

export function guestCredentialStep({ service, peer }: ServiceName, guest: Guest, scene: WhyScene): WhyStep {
  const caller = guest.callers.find(each => each.name === service)
  const next = `isthmus guest update ${peer} --caller ${shellWord(`${service}=@FILE`)}`
  if (caller === undefined) {
    const known = guest.callers.map(each => each.name).join(', ') || 'none'
    const text = `the guest ${peer} has no caller ${service}; its callers: ${known}`
    return { step: 'trust', state: 'failed', code: 'guest-refused', text, next }
  }
  const certificates = scene.certificates([...caller.certificates, ...(caller.subjectAltNames.length > 0 ? guest.cas : [])])
  const ways = [
    ...(caller.certificates.length > 0 ? ['a pinned certificate'] : []),
    ...caller.subjectAltNames.map(name => `${name} from the guest's CA`),
  ]
  const until = certificates
    .map(each => each.notAfter)
    .sort()
    .at(-1)
  const text = `${service} is identified by ${ways.join(' or ')}, valid until ${until}`
  if (certificates.some(each => !each.expired)) return { step: 'trust', state: 'ok', text, certificates }
  return { step: 'trust', state: 'failed', code: 'certificate-expired', text, certificates, next }
}

/** `upstream` is the upstream or chain that the gateway routes the requests by; undefined if it does not serve the guest. */
export function guestGatewayStep(service: string, guest: string, proxyId: string, plan: GatewayPlan): { step: WhyStep; upstream?: string } {
  const failed = (text: string, next: string) => ({
    step: { step: 'gateway', state: 'failed', code: 'gateway-route-missing', text, next } as const,
  })
  const domain = plan.self.guests?.domain
  if (domain === undefined)
    return failed(`${proxyId} serves no guests: they have no usable domain`, 'isthmus guest configure --domain DOMAIN')
  const problem = guestHostProblem(service, guest)
  if (problem !== undefined)
    return failed(`a guest cannot call ${service}: ${problem}`, 'share it under another name, with a service-resolver')
  const host = guestHost(service, guest, domain)
  const upstream = plan.routable.get(nameKey(service))
  if (upstream === undefined)
    return failed(`${proxyId} does not serve ${host}`, `it is served once ${service} is shared and has the protocol http, http2 or grpc`)
  return { step: { step: 'gateway', state: 'ok', text: `${proxyId} terminates TLS for ${host} and routes each request` }, upstream }
}
