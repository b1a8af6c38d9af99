/**
 * The advice of `why` for the caller `host`, whose operator uses `up`, `share` and `import` instead of registrations and config entries.
 */
import { type AdviceText, advised, isthmus, isthmusThere } from '../../lib/text/advice.ts'
import { hostService } from '../catalog/single-host.ts'
import type { ServiceName, WhyStep } from './why-report.ts'

/** Returns undefined if the step's own advice applies. */
export function singleHostAdvice(
  { step, code, isNextForShare, isLocalGateway }: WhyStep,
  { source, destination }: Record<'source' | 'destination', ServiceName>,
): AdviceText | undefined {
  const peer = source.peer || destination.peer
  if (source.service !== hostService || peer === '' || isNextForShare) return undefined
  const service = destination.service
  switch (code) {
    case 'unknown-source':
    case 'upstream-missing':
      return advised`open a port for it: ${isthmus`import ${destination.service}@${peer} --listen PORT`}`
    case 'unknown-peer':
      return advised`"isthmus status" lists the partners; to add one: isthmus invite NAME, or ${isthmus`accept FILE`}`
    case 'sidecar-down':
    case 'peering-down':
    case 'peering-stale':
      return `for the cause and its repair: isthmus status ${peer}`
    case 'no-gateway':
    case 'no-endpoint':
    case 'no-healthy-endpoint':
    case 'gateway-route-missing':
      return source.peer || (step === 'gateway' && isLocalGateway)
        ? 'for the cause and its repair: isthmus status'
        : `see isthmus status ${peer}, and ask the operator of ${peer} to run isthmus status there`
    case 'denied-by-default':
    case 'not-exported':
      // A share that has ended for a proxy's plan is reported in the step `tls`, with its own advice.
      if (step === 'tls') return undefined
      return source.peer
        ? advised`share it: ${isthmus`share ${service} --with ${peer}`}`
        : `ask the operator of ${peer} to share it: ${isthmusThere`share ${service} --with YOUR_NAME`}`
    case 'denied':
    case 'denied-permission':
      return advised`"${isthmus`share ${service}`}" shows the terms; to change them: ${isthmus`share ${service} --with ${peer} --path PATH --method METHOD`}`
    default:
      return undefined
  }
}
