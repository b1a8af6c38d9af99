/**
 * The steps of `why` for calls between admin partitions. A user without permissions in the other partition learns only what a peer would:
 * whether the service is exported to the user's partition, and how to reach it. The other partition's config entries, checks and intentions
 * are shown only if `PartitionFacts.inside` is set.
 */
import { advised, isthmus } from '../../lib/text/advice.ts'
import { shellWord } from '../../lib/text/shell-word.ts'
import { dialledName } from '../edge/sources.ts'
import type { SidecarPlan, UpstreamPlan } from '../plan/plan.ts'
import type { CompiledChain } from '../routing/discovery-chain-compiler.ts'
import { redirectToPartition } from '../routing/exported.ts'
import type { RouteFacts } from '../match/http-facts.ts'
import { shown } from '../names/service-name.ts'
import type { Endpoint } from '../snapshot/snapshot.ts'
import { explainIntentions, type AuthorizedCall } from './why-intentions.ts'
import type { ServiceName, WhyStep } from './why-report.ts'
import { explainRoute, type ReachedTarget } from './why-route.ts'
import { provenanceOf, type WhyScene } from './why-scene.ts'
import { endpointViews, explainTarget, lostSteps, withGatewaySide } from './why-target.ts'

function exportCommand(service: string, from: string, to: string): string {
  return `isthmus services export --name ${shellWord(service)} --consumer-partitions ${shellWord(to)} --partition ${shellWord(from)}`
}

/** Returns the step that says whether this partition exports the service to the partition `caller`. */
export function exportStep(service: string, caller: string, scene: WhyScene): WhyStep {
  const from = provenanceOf(`exported-services/${scene.partition}`, scene)
  if (scene.partitionConsumers(service).includes(caller))
    return { step: 'export', state: 'ok', text: `${service} is exported to the partition ${caller}`, from }
  const text = `${service} is not exported to the partition ${caller}`
  const next = `export it: ${exportCommand(service, scene.partition, caller)}`
  return { step: 'export', state: 'failed', code: 'not-exported', text, from, next }
}

function importStep(service: string, partition: string, scene: WhyScene): WhyStep {
  const { isExported, inside } = scene.foreign(partition)
  const from = inside && { from: provenanceOf(`exported-services/${partition}`, inside) }
  if (isExported(service))
    return { step: 'import', state: 'ok', text: `the partition ${partition} exports ${service} to ${scene.partition}`, ...from }
  const text = `the partition ${partition} does not export ${service} to ${scene.partition}`
  const next = `${inside ? 'export it' : `check both names; the operator of ${partition} exports it with`}: ${exportCommand(service, partition, scene.partition)}`
  return { step: 'import', state: 'failed', code: 'not-exported', text, ...from, next }
}

/** Explains the route of a call to a service of this cluster. A service in another partition is routed by that partition's chain. */
export function explainWay(
  { service, partition }: ServiceName,
  plan: SidecarPlan,
  request: RouteFacts,
  scene: WhyScene,
): { steps: WhyStep[]; targets: ReachedTarget[] } {
  const steps: WhyStep[] = []
  let to = { service, partition: partition ?? '' }
  if (partition === undefined) {
    const compiled = scene.chain(service, {})
    const target = compiled.ok ? redirectToPartition(compiled.chain) : undefined
    if (target === undefined) return explainRoute(service, compiled, plan, request, entry => provenanceOf(entry, scene))
    to = { service: target.service, partition: target.partition }
    const text = `${service} is redirected to ${shown({ ...to, peer: '' })}`
    steps.push({ step: 'chain', state: 'ok', text, from: provenanceOf(`service-resolver/${service}`, scene) })
  }
  steps.push(importStep(to.service, to.partition, scene))
  const { isExported, chain, inside } = scene.foreign(to.partition)
  if (!isExported(to.service)) return { steps, targets: [] }
  const name = dialledName({ name: service, partition })
  const routed = explainRoute(name, chain(to.service), plan, request, entry => (inside ? provenanceOf(entry, inside) : []))
  return { steps: [...steps, ...routed.steps.filter(({ state }) => inside || state === 'failed')], targets: routed.targets }
}

/** The protocol of a backend of a gateway; undefined if it is not known here. */
export function protocolAt({ service, partition }: ServiceName, scene: WhyScene): string | undefined {
  const own: CompiledChain | undefined = partition === undefined ? scene.chain(service) : undefined
  const to = own?.ok ? redirectToPartition(own.chain) : partition === undefined ? undefined : { service, partition }
  const compiled = to ? scene.foreign(to.partition).chain(to.service) : own
  return compiled?.ok ? compiled.chain.protocol : undefined
}

/** The rest of the path to a target in another partition. */
export function explainForeignTarget(plan: UpstreamPlan, call: AuthorizedCall, scene: WhyScene): WhyStep[] {
  const { service, partition = '', throughGateways, endpoints } = plan.resource
  const { isExported, instances, inside } = scene.foreign(partition)
  if (endpoints === '' && !isExported(service)) return [importStep(service, partition, scene)]
  const called = inside?.calledSidecar(service)
  const health = (each: Endpoint) =>
    inside && !throughGateways ? inside.health(service, '', { ...each, id: each.id.replace(/^[^/]*\//, '') }) : ''
  const certificates = (pems: readonly string[]) => scene.certificates(pems)
  const facts = { target: undefined, health, imported: undefined, served: called?.plan.self.protocol, certificates, nowMs: scene.nowMs }
  const steps = explainTarget(plan, facts).flatMap(step => {
    if (step.step !== 'endpoints') return step
    const reached = throughGateways
      ? withGatewaySide(gatewayStep(plan, scene), plan)
      : { ...step, ...(step.next && { next: advised`in the partition ${partition}, ${step.next}` }) }
    return reached.state === 'ok' ? [reached, ...lostSteps(plan, instances(service))] : reached
  })
  const caller = { ...call.caller, partition: scene.partition }
  if (inside) return called ? [...steps, explainIntentions(called, { ...call, caller }, inside)] : steps
  const why = [shown(caller), service, call.request.method, call.request.target].map(shellWord).join(' ')
  const text = `the partition ${partition} decides by its own intentions, which this token may not read; one of them must name the partition ${scene.partition}`
  const next = `ask the operator of ${partition} to run: isthmus why --partition ${shellWord(partition)} ${why}`
  return [...steps, { step: 'intentions', state: 'unknown', code: 'exporter-decides', isOfPartition: true, text, next }]
}

function gatewayStep(plan: UpstreamPlan, scene: WhyScene): WhyStep {
  const { service, partition = '' } = plan.resource
  const { hasGateway } = scene.foreign(partition)
  const endpoints = endpointViews(plan.endpoints, () => '')
  const healthy = endpoints.filter(each => each.healthy).length
  const text = `${endpoints.length} gateway${endpoints.length === 1 ? '' : 's'} towards the partition ${partition}, ${healthy} usable`
  if (healthy > 0) return { step: 'gateway', state: 'ok', text: `${text}; healthy instances behind them: ${plan.instances}`, endpoints }
  // If the target's partition has a gateway, a plan without `instances` means that no instance is healthy.
  if (hasGateway() && plan.instances === undefined) {
    const next = `in the partition ${partition}, find the failing checks with GET /v1/health/connect/${service}`
    return {
      step: 'endpoints',
      state: 'failed',
      code: 'no-healthy-endpoint',
      text: `no instance of ${service} for this target is healthy`,
      next,
    }
  }
  const lacking = hasGateway() ? scene.partition : partition
  const next = advised`start one: ${isthmus`gateway --partition ${lacking} --address HOST:PORT`}; or call directly, with the mesh gateway mode none (a mode in the registration of the caller's upstream or proxy wins over service-defaults and proxy-defaults)`
  return { step: 'gateway', state: 'failed', code: 'no-gateway', text: `the partition ${lacking} has no healthy mesh gateway`, next }
}
