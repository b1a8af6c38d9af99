/** The facts about a pod that diagnoses and the preflight need, beyond those that route calls. */
import type { Handler, Labels, PodTemplate, Service } from '../api/objects.ts'
import { drainSeconds } from '../conventions.ts'
import { Annotations, portOf } from '../inject/annotations.ts'
import { shortSleepOf } from '../inject/app-containers.ts'
import { podConfigOf } from '../pod/pod-config.ts'
import { workloadOf } from '../service-names.ts'

export const openPortsAnnotation = 'transparent-proxy-exclude-inbound-ports'

export interface PodFacts {
  /** The pod's workload in kubectl syntax, such as `deployment/web`. */
  owner: string
  /** True if the annotation `connect-service` sets the pod's mesh name. */
  isNamed: boolean
  openPorts: number[]
  namedPorts: Record<string, number>
  /** True if a container has a preStop hook that may end before the sidecar has drained the inbound connections. */
  hasOwnHook: boolean
}

export function podFactsOf(pod: PodTemplate): PodFacts {
  const { containers, initContainers = [] } = pod.spec
  const all = [...containers, ...initContainers]
  const annotations = new Annotations(pod.metadata?.annotations)
  // Injection takes over a short sleep, but a running pod may still have its own.
  const isKept = (hook: Handler) => shortSleepOf(hook) === undefined || podConfigOf(pod) !== undefined
  return {
    owner: ownerOf(pod),
    isNamed: annotations.text('connect-service') !== undefined,
    openPorts: (annotations.text(openPortsAnnotation) ?? '').split(',').flatMap(each => portOf(each.trim(), all) ?? []),
    namedPorts: Object.fromEntries(
      all.flatMap(each => each.ports ?? []).flatMap(each => (each.name ? [[each.name, each.containerPort]] : [])),
    ),
    hasOwnHook: containers.some(({ lifecycle }) => lifecycle?.preStop && !outlastsDrain(lifecycle.preStop) && isKept(lifecycle.preStop)),
  }
}

/**
 * True if a preStop hook keeps the app running while its sidecar drains the inbound connections. An HTTP hook does, because it passes
 * through the sidecar, which delays it. Any other hook must sleep for at least `drainSeconds`.
 */
function outlastsDrain({ httpGet, sleep, exec }: Handler): boolean {
  const seconds = sleep?.seconds ?? /\bsleep\W+(\d+)/.exec(JSON.stringify(exec ?? ''))?.[1]
  return httpGet ? !httpGet.host : Number(seconds) >= drainSeconds
}

function ownerOf(pod: PodTemplate): string {
  const name = podConfigOf(pod)?.cronJob ?? workloadOf(pod)
  const owner = pod.metadata?.ownerReferences?.find(each => each.controller)
  if (!owner) return `pod/${pod.metadata?.name ?? name}`
  const parent = owner.kind === 'Job' ? 'cronjob' : pod.metadata?.labels?.['rollouts-pod-template-hash'] ? 'rollout' : 'deployment'
  return `${owner.name === name ? owner.kind.toLowerCase() : parent}/${name}`
}

export function selects({ spec: { selector = {} } }: Service, labels: Labels): boolean {
  const wanted = Object.entries(selector)
  return wanted.length > 0 && wanted.every(([key, value]) => labels[key] === value)
}

/** Returns the pod's TCP ports that the Service targets, or none if the Service does not select the pod. */
export function targetsOf(service: Service, labels: Labels, { namedPorts }: Pick<PodFacts, 'namedPorts'>, wanted = 'TCP'): number[] {
  return (selects(service, labels) ? (service.spec.ports ?? []) : []).flatMap(({ port, targetPort = port, protocol = 'TCP' }) => {
    const target = typeof targetPort === 'number' ? targetPort : Object.hasOwn(namedPorts, targetPort) && namedPorts[targetPort]
    return protocol === wanted && target ? [target] : []
  })
}

export function isExposed({ spec }: Service): boolean {
  return spec.type === 'NodePort' || spec.type === 'LoadBalancer'
}
