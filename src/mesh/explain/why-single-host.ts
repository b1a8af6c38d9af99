/**
 * The advice of `why` for the caller `host`, whose operator uses `up`, `share` and `import` instead of registrations and config entries.
 */
import { type AdviceText, advised, isthmus, isthmusThere } from '../../lib/text/advice.ts'
import { ruleOf } from '../authorization/authorize.ts'
import { hostService } from '../catalog/single-host.ts'
import type { ServiceName, WhyStep } from './why-report.ts'

interface HostFacts {
  /** True if `import --listen` works in this cluster. */
  opensPorts: boolean
  hasPeering: boolean
}

/** Returns undefined if the step's own advice applies. */
export function singleHostAdvice(
  { step, code, isNextForShare, isLocalGateway, intentions }: WhyStep,
  { source, destination }: Record<'source' | 'destination', ServiceName>,
  { opensPorts, hasPeering }: HostFacts,
): AdviceText | undefined {
  const peer = source.peer || destination.peer
  if (source.service !== hostService || peer === '' || isNextForShare) return undefined
  const service = destination.service
  if (!hasPeering) return advised`"${isthmus`status`}" lists the partners; to add one: ${isthmus`invite NAME`}, or ${isthmus`accept FILE`}`
  const deciding = intentions?.find(each => each.decides)
  if (deciding && (code === 'denied' || code === 'denied-permission' || code === 'denied-by-default')) {
    // A share for `host` would take the place of a wildcard that decides now, without its expiry and quota.
    if (deciding.rule !== ruleOf({ peer, name: hostService, destination: service })) return undefined
    return advised`"${isthmus`share ${service}`}" shows the terms; to replace the paths and methods: ${isthmus`share ${service} --with ${peer} --path PATH --method METHOD`}`
  }
  switch (code) {
    case 'unknown-source':
    case 'upstream-missing':
      return opensPorts ? advised`open a port for it: ${isthmus`import ${service}@${peer} --listen PORT`}` : undefined
    case 'sidecar-down':
    case 'peering-down':
    case 'peering-stale':
      return advised`for the cause and its repair: ${isthmus`status ${peer}`}`
    case 'no-gateway':
    case 'no-endpoint':
    case 'no-healthy-endpoint':
    case 'gateway-route-missing':
      return source.peer || (step === 'gateway' && isLocalGateway)
        ? advised`for the cause and its repair: ${isthmus`status`}`
        : advised`see ${isthmus`status ${peer}`}, and ask the operator of ${peer} to run isthmus status there`
    case 'denied-by-default':
    case 'not-exported':
      // A share that has ended for a proxy's plan is reported in the step `tls`, with its own advice.
      if (step === 'tls') return undefined
      return source.peer
        ? advised`share it, with all requests unless you add --path or --method: ${isthmus`share ${service} --with ${peer}`}`
        : `ask the operator of ${peer} to share it: ${isthmusThere`share ${service} --with YOUR_NAME`}`
    default:
      return undefined
  }
}
