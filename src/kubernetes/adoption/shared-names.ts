/** Finds different workloads with one mesh name, which intentions and shares cannot tell apart. */
import { compareText } from '../../lib/collections/order.ts'
import type { Labels, Service } from '../api/objects.ts'
import { plainName } from '../service-names.ts'
import { annotationFix } from './fixes.ts'
import { selects, type PodFacts } from './pod-facts.ts'

interface Named {
  namespace: string
  service: string
  labels: Labels
  facts: Pick<PodFacts, 'owner' | 'isNamed'>
}

export interface SharedName<T> {
  service: string
  /** One pod of each workload. */
  pods: T[]
  text: string
  advice: string
}

/**
 * Returns the mesh names that several workloads of a namespace use. Workloads that are versions of one app are not reported. They count as
 * such if each one either sets the name by annotation, or is selected by the Service of that name.
 */
export function sharedNames<T extends Named>(all: Iterable<T>, servicesIn: (namespace: string) => readonly Service[]): SharedName<T>[] {
  const groups = new Map<string, Map<string, T>>()
  for (const pod of all) {
    const key = `${pod.namespace} ${pod.service}`
    groups.set(key, (groups.get(key) ?? new Map<string, T>()).set(pod.facts.owner, pod))
  }
  return [...groups.values()].flatMap(group => {
    const pods = [...group.values()].sort((a, b) => compareText(a.facts.owner, b.facts.owner))
    const { namespace, service } = pods[0]!
    if (pods.length === 1) return []
    const namesake = servicesIn(namespace).find(each => each.metadata.name === plainName(service))
    const strangers = pods.filter(({ labels, facts }) => !facts.isNamed && !(namesake && selects(namesake, labels)))
    const owner = strangers.map(each => each.facts.owner).find(each => !each.endsWith(`/${service}`))
    if (owner === undefined) return []
    const owners = [...pods.slice(0, 5).map(each => each.facts.owner), ...(pods.length > 5 ? ['others'] : [])].join(', ')
    const text = `Different workloads in ${namespace} have the mesh name ${service}, so an intention or a share for one applies to all: ${owners}.`
    const advice = `Give each a name of its own, and repeat its intentions for that name: ${annotationFix({ namespace, owner }, 'connect-service', owner.split('/')[1]!)}`
    return [{ service, pods, text, advice }]
  })
}
