/**
 * Chooses the mesh name of a new pod, which is its service name in the catalog. If the wanted name is taken, the pod is still admitted,
 * under the qualified name `NAME-in-ns-NAMESPACE`.
 */
import { LRUCache } from 'lru-cache'
import type { Cluster } from '../cluster.ts'
import { apiGroup } from '../conventions.ts'
import { denialsOf, foreignRuleFor } from '../name-uses.ts'
import { nameProblem, qualifiedName } from '../service-names.ts'
import { partitionOfNamespace } from '../settings.ts'
import type { ChosenName, WantedName } from './inject-pod.ts'

export class PodNames {
  readonly #cluster: Cluster
  /**
   * Maps each name that was just given to a pod to that pod's namespace. This covers the time until the pod appears in the informer's
   * cache, or logs in and claims the name.
   */
  readonly #admitted = new LRUCache<string, string>({ max: 10_000, ttl: 10_000 })

  constructor(cluster: Cluster) {
    this.#cluster = cluster
  }

  choose(wanted: WantedName, namespace: string, isDryRun: boolean): ChosenName {
    const { name } = wanted
    const reason = this.#conflict(wanted, namespace)
    if (reason === undefined) {
      if (!isDryRun) this.#admitted.set(this.#key(name, namespace), namespace)
      return { service: name }
    }
    const service = qualifiedName(name, namespace)
    const tables = this.#tables(namespace)
    const denials = tables ? denialsOf(tables, name) : []
    const escaped = denials.length > 0 ? `; the denials of ${name} at ${denials.slice(0, 5).join(', ')} do not apply to it` : ''
    return { service, notice: `the pod joins the mesh as ${service}, because ${reason}${escaped}` }
  }

  #conflict({ name, isDerived }: WantedName, namespace: string): string | undefined {
    const { names, pods } = this.#cluster
    if (nameProblem(name)) return `${name} cannot be a service name`
    const refusal = names.refusal(name, namespace)
    if (refusal) return `the service name ${name} ${refusal}`
    const [key, isOwner] = [this.#key(name, namespace), names.owns(name, namespace)]
    if (isOwner && !isDerived) return undefined
    const namesakes = [...pods.items.values()].filter(
      each => each.names.some(own => own.service === name) && this.#key(name, each.namespace) === key,
    )
    const rival = [this.#admitted.get(key), ...namesakes.map(each => each.namespace)].find(each => each && each !== namespace)
    if (!isOwner && rival) return `a pod of the namespace ${rival} already has the name ${name}`
    if (!isDerived) return undefined
    const toTake = `to give it that name, set the annotation ${apiGroup}/connect-service`
    const workloads = namesakes.flatMap(each => (each.namespace === namespace ? [each.workload] : []))
    if (workloads.length > 0 && !workloads.includes(name)) return `another workload is called ${name} (${toTake})`
    if (names.owns(qualifiedName(name, namespace), namespace)) return `its workload has had that name before (${toTake})`
    const tables = isOwner ? undefined : this.#tables(namespace)
    const rule = tables && foreignRuleFor(tables, name, namespace)
    return rule && `${rule} mentions ${name}, and may be meant for another workload (${toTake})`
  }

  #key(name: string, namespace: string): string {
    return `${name}.${partitionOfNamespace(this.#cluster.settings, namespace)}`
  }

  #tables(namespace: string) {
    const { agent, settings } = this.#cluster
    return agent.partitions?.get(partitionOfNamespace(settings, namespace))?.tables
  }
}
