/**
 * Suggests ServiceIntentions resources for missing intentions. An existing resource is extended as its author wrote it. It is not rebuilt
 * from the stored config entry, which may be out of date or have sources from other writers.
 */
import { missingSources, matchingSource } from '../../agent/operations/observed/missing-sources.ts'
import type { ObservedService } from '../../agent/operations/observed/observations.ts'
import { isObject } from '../../lib/shape.ts'
import { type AdviceText, isthmus, plainText } from '../../lib/text/advice.ts'
import { shellWord } from '../../lib/text/shell-word.ts'
import { IntentionSource } from '../../mesh/config/intention-entry.ts'
import { isSameName } from '../../mesh/names/service-name.ts'
import type { Suggestions } from '../../wire/proxies/observed.ts'
import type { CustomResource } from '../api/objects.ts'
import type { Scope } from '../controllers/work-queue.ts'
import { apiGroup, apiVersion } from '../conventions.ts'
import { resourceKinds } from '../resources/kinds.ts'
import { entryName } from '../resources/specs.ts'
import { resourcesOf } from '../resources/status.ts'

const kind = resourceKinds.find(each => each.entry === 'service-intentions')!
const lastApplied = 'kubectl.kubernetes.io/last-applied-configuration'

export class IntentionResources {
  readonly #scope: Scope
  readonly #resources: CustomResource[]

  /** The constructor copies the cached resources once, so create a new instance for each request. */
  constructor(scope: Scope) {
    this.#scope = scope
    this.#resources = resourcesOf(scope, kind)
  }

  isMatched(caller: string, service: string): boolean {
    return matchingSource(this.#scope.parts.tables, caller, service) !== undefined
  }

  /**
   * Suggests intentions for the observed callers of a service. `namespace` is undefined for a service outside Kubernetes. An existing
   * resource is returned even if it already lists every caller, so that the user can repeat `kubectl apply`.
   */
  suggest(observed: ObservedService, namespace: string | undefined, withDenied: boolean): Required<Omit<Suggestions, 'Entries'>> {
    const { service } = observed
    const existing = this.#existing(service, namespace)
    const pending = sourcesOf(existing).flatMap(each => IntentionSource.safeParse(each).data ?? [])
    const { callers, notes } = missingSources(this.#scope.parts.tables, observed, withDenied, pending)
    if (existing || (callers.length > 0 && namespace !== undefined))
      return { Resources: [this.#resource(service, namespace, callers)], Notes: notes }
    const commands = callers.map(caller => ({
      Text: `${caller} has called ${service}, which does not run in a pod.`,
      Next: plainText(this.allowCommand(caller, service, namespace)),
    }))
    return { Resources: [], Notes: [...notes, ...commands] }
  }

  /** Returns a shell command that allows the caller. The command adds one source and leaves the existing ones in place. */
  allowCommand(caller: string, service: string, namespace: string | undefined): AdviceText {
    const existing = this.#existing(service, namespace)
    if (existing) {
      const [path, value] = sourcesOf(existing).length > 0 ? ['/spec/sources/-', allow(caller)] : ['/spec/sources', [allow(caller)]]
      const { name, namespace: at } = existing.metadata
      return `kubectl patch serviceintentions.${apiGroup} ${name} -n ${at} --type json -p ${quoted([{ op: 'add', path, value }])}`
    }
    if (namespace !== undefined) return `echo ${quoted(this.#resource(service, namespace, [caller]))} | kubectl create -f -`
    const { partitionName } = this.#scope.parts.tables
    return isthmus`intention create ${partitionName === 'default' ? [] : ['--partition', partitionName]} ${caller} ${service}`
  }

  #existing(service: string, namespace: string | undefined): CustomResource | undefined {
    const places = new Set([this.#scope.cluster.settings.namespace, namespace])
    return this.#resources.find(
      each => places.has(each.metadata.namespace) && isSameName(entryName('service-intentions', each, ''), service),
    )
  }

  #resource(service: string, namespace: string | undefined, callers: readonly string[]): object {
    const existing = this.#existing(service, namespace)
    const { name = this.#freeName(service, namespace), namespace: at = namespace, labels, annotations } = existing?.metadata ?? {}
    // `kubectl apply` removes labels and annotations that an earlier apply set, unless the new manifest repeats them.
    const { [lastApplied]: _, ...kept } = annotations ?? {}
    return {
      apiVersion: `${apiGroup}/${apiVersion}`,
      kind: kind.kind,
      metadata: { name, namespace: at, ...(labels && { labels }), ...(Object.keys(kept).length > 0 && { annotations: kept }) },
      spec: { destination: { name: service }, ...existing?.spec, sources: [...sourcesOf(existing), ...callers.map(allow)] },
    }
  }

  /**
   * Returns an unused name for a ServiceIntentions resource. The service's own name may be taken by a resource for another destination. A
   * resource name cannot contain "_", so that character is escaped as ".u".
   */
  #freeName(service: string, namespace: string | undefined): string {
    let name = service.replaceAll('_', '.u')
    while (this.#resources.some(({ metadata }) => metadata.namespace === namespace && metadata.name === name)) name += '.callers'
    return name
  }
}

const allow = (name: string) => ({ name, action: 'allow' })
const quoted = (value: object) => shellWord(JSON.stringify(value))

function sourcesOf(resource: CustomResource | undefined): Record<string, unknown>[] {
  const sources = resource?.spec?.['sources']
  return Array.isArray(sources) ? sources.filter(isObject) : []
}
