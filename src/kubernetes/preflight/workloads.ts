/**
 * Selects the workloads among manifests. The output of `kubectl get` also lists their ReplicaSets, Jobs and pods, which are skipped as
 * duplicates.
 */
import { isObject } from '../../lib/shape.ts'
import { podFactsOf, type PodFacts } from '../adoption/pod-facts.ts'
import type { Labels, PodTemplate } from '../api/objects.ts'
import { fieldAt, Template, templatePaths } from '../inject/inject-manifests.ts'
import { workloadOf } from '../service-names.ts'
import type { Manifest, Manifests } from './manifests.ts'

export interface Workload {
  namespace: string
  name: string
  template: PodTemplate
  labels: Labels
  facts: PodFacts
  replicas: number
}

/**
 * One line of the preflight report, in the format of `isthmus check`. `failed` means that pods would not start, or calls would fail in every
 * mode.
 */
export interface Remark {
  State: 'ok' | 'warning' | 'failed'
  Text: string
  Next?: string
}

export function workloadsOf(manifests: Manifests): Workload[] {
  const present = new Set(manifests.all.map(each => `${each.namespace} ${each.kind} ${each.metadata.name}`))
  const isOwned = ({ namespace, metadata }: Manifest) =>
    metadata.ownerReferences?.some(({ kind, name }) => templatePaths.has(kind) && present.has(`${namespace} ${kind} ${name}`))
  const found = new Map<string, Workload>()
  for (const manifest of manifests.all) {
    const { kind, namespace, metadata, spec } = manifest
    if (!templatePaths.has(kind) || isOwned(manifest)) continue
    const template = fieldAt(manifest, templatePaths.get(kind)!) as PodTemplate
    const { error } = Template.safeParse(template)
    if (error) {
      manifests.skip(manifest, error)
      continue
    }
    template.spec.serviceAccountName ||= template.spec.serviceAccount
    const facts = podFactsOf(template)
    if (kind !== 'Pod') facts.owner = `${kind.toLowerCase()}/${metadata.name}`
    const name = kind === 'Pod' ? workloadOf(template)! : metadata.name
    const replicas = isObject(spec) && typeof spec['replicas'] === 'number' ? spec['replicas'] : 1
    const key = `${namespace} ${facts.owner}`
    if (!found.has(key)) found.set(key, { namespace, name, template, labels: template.metadata?.labels ?? {}, facts, replicas })
  }
  return [...found.values()]
}
