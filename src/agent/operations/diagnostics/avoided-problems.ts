/** Reports the targets that callers have left, and the instances that they have ejected, with the cause and the next trial. */
import { listed } from '../../../lib/text/listed.ts'
import { avoidanceText, type AvoidanceCause } from '../../../mesh/failures/avoidance.ts'
import type { AvoidedTraffic, UpstreamTraffic } from '../../../mesh/diagnostics/traffic-summary.ts'
import type { Found } from './problems.ts'

const maxNamed = 3
const planned: readonly string[] = ['drained', 'stopping', 'returning'] satisfies AvoidanceCause[]

/** `between` names the calls, as in "from web to api". */
export function* ofAvoided({ avoided = [], failovers = [] }: UpstreamTraffic, between: string): Generator<Found> {
  const left = avoided.filter(each => each.endpoint === undefined)
  const used = failovers.filter(name => !left.some(each => each.target === name))
  const instead = used.length > 0 ? `, and go to ${used.join(', ')}` : ''
  for (const { target, peer, cause, nextTrialSeconds } of left) {
    const text = `Calls ${between} have left ${target} (${avoidanceText(cause, nextTrialSeconds)})${instead}.`
    const advice = peer === '' ? 'Look at the app and at what it calls.' : `Tell the operator of ${peer}.`
    if (planned.includes(cause)) yield { kind: 'upstream-failover', peer, text, advice: 'The calls return after the maintenance.' }
    else yield { kind: 'target-left', peer, text, advice }
  }
  const ejected = avoided.filter(each => each.endpoint !== undefined)
  for (const instances of Map.groupBy(ejected, each => each.target).values()) {
    const { target, peer } = instances[0]!
    const text = `Calls ${between} avoid ${listed(instances.map(instanceText), maxNamed)} of ${target}.`
    const advice =
      peer === ''
        ? 'Look at the app and the sidecar there; their health checks pass.'
        : `Tell the operator of ${peer}; there, "isthmus why" for these calls lists the instances with their keys.`
    yield { kind: 'instance-ejected', peer, text, advice }
  }
}

function instanceText({ endpoint, cause, nextTrialSeconds }: AvoidedTraffic): string {
  return `${endpoint ? `the instance ${endpoint}` : 'an instance'} (${avoidanceText(cause, nextTrialSeconds)})`
}
