/**
 * Turns observations (the mesh calls and plaintext connections that sidecars report) into findings, each with a description and a fix. An
 * observation stays stored after its cause has been fixed. So each one is compared with the current state of the cluster, and yields no
 * finding if the cause is gone.
 */
import { type AdviceText, advised } from '../../lib/text/advice.ts'
import type { Observation, ObservationOf, ObservedService } from '../../agent/operations/observed/observations.ts'
import { targetAt } from '../../mesh/catalog/kubernetes.ts'
import type { Service } from '../api/objects.ts'
import type { Cluster } from '../cluster.ts'
import type { Scope } from '../controllers/work-queue.ts'
import { labels } from '../conventions.ts'
import type { MeshPod } from '../mesh-pod.ts'
import { podRecordOf } from '../pod-records.ts'
import { qualifiedName } from '../service-names.ts'
import { drainFix, openPortsFix, restartFix, shownWorkload, type Workload } from './fixes.ts'
import { IntentionResources } from './intentions.ts'
import { targetsOf } from './pod-facts.ts'

export interface Finding {
  text: string
  advice: AdviceText
}

type Plaintext = ObservationOf<'plaintext'>

/** A caller with a sidecar may send plaintext while the called pod joins the mesh. Such a call is no longer reported once it is this old. */
const joiningMs = 180_000

export class Findings {
  readonly intentions: IntentionResources
  readonly #scope: Scope
  readonly #pods = new Map<string, MeshPod[]>()
  readonly #services = new Map<string, Service[]>()

  /** The constructor copies the cached pods and Services once, so create a new instance for each request. */
  constructor(scope: Scope) {
    this.#scope = scope
    this.intentions = new IntentionResources(scope)
    for (const pod of scope.cluster.pods.items.values())
      if (pod.state !== 'terminating') append(this.#pods, `${pod.namespace} ${pod.facts.owner}`, pod)
    for (const each of scope.cluster.services.items.values()) append(this.#services, each.metadata.namespace!, each)
  }

  /** The pods of each workload, without terminating ones. */
  get workloads(): Iterable<MeshPod[]> {
    return this.#pods.values()
  }

  servicesIn(namespace: string): Service[] {
    return this.#services.get(namespace) ?? []
  }

  /** Returns the namespace's inject label, or undefined for a namespace outside the mesh. */
  labelOf(namespace: string): string | undefined {
    const label = this.#scope.cluster.injectLabel(namespace)
    return label === 'disabled' ? undefined : label
  }

  /**
   * True if the namespace is in the mode `observe`, in which its pods accept plaintext. The mode needs the setting `allowObserve`. It also
   * applies to meshed pods that remain in a namespace without the inject label.
   */
  isObserving(namespace: string): boolean {
    return this.#scope.cluster.settings.allowObserve && (this.labelOf(namespace) ?? 'observe') === 'observe'
  }

  /** A pod without transparent proxying refuses plaintext in every mode. */
  acceptsPlaintext(workload: Workload): boolean {
    return (
      this.isObserving(workload.namespace) &&
      this.#podsOf(workload).every(({ config }) => config.mode === 'transparent' && config.routesByPort)
    )
  }

  of(observed: ObservedService, seen: Observation): Finding | undefined {
    const { service } = observed
    if (seen.kind === 'plaintext') return this.#isFixed(observed, seen) ? undefined : this.#ofPlaintext(observed, seen)
    if (seen.kind === 'lost-drain') {
      const cause = seen.hasOwnHook ? ', because its own preStop hook does not wait for the drain' : ''
      const text = `The app of ${shownWorkload(seen.to)} ended while callers were still connected${cause}.`
      return { text, advice: drainFix(seen.hasOwnHook) }
    }
    const { caller, namespace, isRefused } = seen
    if (!isRefused || namespace === undefined || this.isObserving(namespace) || this.intentions.isMatched(caller, service)) return undefined
    return {
      text: `Calls from ${caller} to ${service} were denied: no intention allows them.`,
      advice: advised`To allow them: ${this.intentions.allowCommand(caller, service, namespace)}`,
    }
  }

  #podsOf({ namespace, owner }: Workload): MeshPod[] {
    return this.#pods.get(`${namespace} ${owner}`) ?? []
  }

  #isFixed({ observations }: ObservedService, { to, port, from, isClosed, lastMs }: Plaintext): boolean {
    const pods = this.#podsOf(to)
    // The port counts as opened only if all pods list it and the pod that reported the plaintext has been replaced. Adding the annotation
    // to a running pod has no effect.
    if (pods.length > 0 && pods.every(each => each.facts.openPorts.includes(port) && each.uid !== to.uid)) return true
    if (!from) return false
    const isTargeted = pods.some(each => !isClosedPort(this.#scope.cluster, each, port, this.servicesIn(to.namespace)))
    if (from.hasSidecar) return isTargeted && (isClosed || this.#scope.parts.observations.nowMs() - lastMs > joiningMs)
    if (this.#podsOf(from).some(each => each.state === 'ready')) return true
    // A finished Job leaves no ready pod, so a recorded mesh call is the evidence that it now runs with a sidecar.
    const names = new Set([from.name, qualifiedName(from.name, from.namespace)])
    return from.owner.includes('job/') && observations.some(each => each.kind === 'call' && names.has(each.caller))
  }

  #ofPlaintext(observed: ObservedService, seen: Plaintext): Finding {
    const { to, port, from, address, isClosed, isRefused } = seen
    const source = from ? shownWorkload(from) : `a node or a client outside the cluster (${address})`
    const closed = isClosed ? ' No Service targets that port.' : ''
    const text = `Port ${port} of ${shownWorkload(to)} ${isRefused ? 'refused' : 'accepted'} plaintext from ${source}.${closed}`
    // One annotation lists all open ports. Each suggested patch includes the workload's other ports, so that it does not undo another patch.
    const outside = observed.observations.flatMap(each =>
      each.kind === 'plaintext' && each.to.owner === to.owner && !each.isRefused && (each.from?.isEdge ?? true) ? each.port : [],
    )
    const open = openPortsFix(to, [port, ...outside, ...this.#podsOf(to).flatMap(each => each.facts.openPorts)])
    if (!from || from.isEdge) return { text, advice: `To open the port to all callers, without mTLS or intentions: ${open}` }
    const steps = [...this.#joinSteps(from), ...this.#portSteps(seen)]
    if (steps.length > 0) return { text, advice: `To bring these calls into the mesh: ${steps.join('; ')}` }
    const unless = "Unless the pod had only just joined, the call bypasses the caller's sidecar: see its transparent-proxy annotations"
    return { text, advice: `${unless}, and the Service's label service-ignore. Or open the port: ${open}` }
  }

  #joinSteps(from: NonNullable<Plaintext['from']>): string[] {
    if (from.hasSidecar) return []
    const label = this.labelOf(from.namespace)
    if (label === 'opt-in') return [`set the pod annotation isthmus.mesh/connect-inject: "true" on ${shownWorkload(from)}`]
    const mode = this.#scope.cluster.settings.allowObserve ? 'observe' : 'enforce'
    return [
      ...(label === undefined ? [`kubectl label --overwrite namespace ${from.namespace} ${labels.inject}=${mode}`] : []),
      restartFix(from),
    ]
  }

  #portSteps({ to, port, isClosed }: Plaintext): string[] {
    const [pod] = this.#podsOf(to)
    const hasOnePort =
      ['enabled', 'opt-in'].includes(this.labelOf(to.namespace) ?? '') && pod && !pod.names.some(each => each.port === port)
    return [
      ...(isClosed ? [`add { name: tcp-${port}, port: ${port} } to the ports of a Service that selects ${to.owner}`] : []),
      ...(hasOnePort ? [`kubectl label --overwrite namespace ${to.namespace} ${labels.inject}=enforce`] : []),
    ]
  }
}

/**
 * True if the mesh does not serve the pod's port and no Service targets it. A port that a Service targets is never closed in this sense,
 * even if the pod's mode keeps it out of the mesh. Pass the Services of the pod's namespace.
 */
export function isClosedPort(cluster: Cluster, pod: MeshPod, port: number, services: readonly Service[]): boolean {
  const record = podRecordOf(cluster, pod)
  return !(record && targetAt(record, port)) && !services.some(each => targetsOf(each, pod.labels, pod.facts).includes(port))
}

function append<T>(lists: Map<string, T[]>, key: string, item: T): void {
  if (!lists.get(key)?.push(item)) lists.set(key, [item])
}
