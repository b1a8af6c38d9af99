/** Reports the pods whose sidecar runs while Kubernetes says that they are not ready. */
import { shellWord } from '../../../lib/text/shell-word.ts'
import type { ProxyCondition } from '../../../mesh/diagnostics/traffic-summary.ts'
import type { Found } from './problems.ts'

export function ofUnreadyPods(service: string, proxies: readonly ProxyCondition[]): Found[] {
  const running = proxies.filter(({ state }) => state !== 'down')
  const pods = running.flatMap(each => each.unreadyPod ?? [])
  if (pods.length === 0) return []
  const [namespace = '', name = ''] = pods[0]!.split('/')
  const ready = running.length - pods.length
  const subject = pods.length === 1 ? `The pod ${pods[0]} is` : `The pod ${pods[0]} and ${pods.length - 1} more are`
  return [
    {
      kind: 'app-down',
      severity: ready === 0 ? 'critical' : 'warning',
      text: `${subject} not ready, so ${service} gets no calls there; ${ready} of ${proxies.length} ready.`,
      advice: `See the probes and containers of the app: kubectl describe pod ${shellWord(name)} -n ${shellWord(namespace)}`,
    },
  ]
}
