/**
 * Identifies the pod behind the source address of a plaintext connection. The server caches only pods with a sidecar, so it looks up other
 * pods at the API server, with a rate limit.
 */
import { LRUCache } from 'lru-cache'
import type { ObservationOf } from '../../agent/operations/observed/observations.ts'
import { compareText } from '../../lib/collections/order.ts'
import type { Pod } from '../api/objects.ts'
import type { Cluster } from '../cluster.ts'
import { Annotations } from '../inject/annotations.ts'
import { podConfigOf } from '../pod/pod-config.ts'
import { workloadOf } from '../service-names.ts'
import { podFactsOf } from './pod-facts.ts'

type Source = NonNullable<ObservationOf<'plaintext'>['from']>

const lookups = { perWindow: 50, windowMs: 10_000 } as const
/** Names of ingress controllers and metrics scrapers, which usually stay outside the mesh and need an open port. */
const edgeNames = /ingress|traefik|contour|haproxy|kong|envoy-gateway|prometheus|vmagent|alloy|grafana-agent|datadog|otel|opentelemetry/

export class Sources {
  readonly #cluster: Cluster
  /** Lookup results by address. They expire quickly, because the address of a deleted pod is soon reused. */
  readonly #found = new LRUCache<string, Promise<Source | 'none'>>({ max: 1000, ttl: 1500 })
  readonly #podless = new LRUCache<string, 'likely' | 'certain'>({ max: 10_000, ttl: 300_000 })
  #window = { sinceMs: -Infinity, count: 0 }

  constructor(cluster: Cluster) {
    this.#cluster = cluster
  }

  /**
   * Returns the pod at the address, `none` if no pod has that address, or `later` if the caller should ask again. Set `isFinal` when the
   * kubelet has had time to publish a new pod's address. `later` then means only that the API server could not be asked.
   */
  async of(address: string, isFinal: boolean): Promise<Source | 'none' | 'later'> {
    const meshed = this.#cluster.endpoints.podAt(address)
    if (meshed) return { namespace: meshed.namespace, owner: meshed.facts.owner, name: meshed.service, hasSidecar: true, isEdge: false }
    if (this.#podless.get(address) === 'certain') return 'none'
    if (!this.#found.has(address) && this.#mayAsk()) this.#found.set(address, this.#ask(address))
    const found = await this.#found.get(address)?.catch(() => undefined)
    if (typeof found === 'object') return found
    if (found === undefined && !this.#podless.has(address)) return 'later'
    this.#podless.set(address, isFinal ? 'certain' : 'likely')
    return isFinal ? 'none' : 'later'
  }

  #mayAsk(): boolean {
    if (performance.now() - this.#window.sinceMs >= lookups.windowMs) this.#window = { sinceMs: performance.now(), count: 0 }
    return ++this.#window.count <= lookups.perWindow
  }

  async #ask(address: string): Promise<Source | 'none'> {
    const { client } = this.#cluster
    // The field selector matches only a pod's first address. With resourceVersion 0, the API server answers from its cache.
    const query = new URLSearchParams({ fieldSelector: `status.podIP=${address}`, resourceVersion: '0', limit: '500' })
    const { items } = await client.send<{ items: Pod[] }>('GET', `/api/v1/pods?${query.toString()}`)
    const holders = items.filter(each => each.status?.podIP === address)
    // A pod with hostNetwork has the address of its node. A completed pod still shows its address, which may have been reused.
    if (holders.some(each => each.spec.hostNetwork)) return 'none'
    const [pod] = holders.sort((a, b) => compareText(b.metadata.creationTimestamp ?? '', a.metadata.creationTimestamp ?? ''))
    return pod ? sourceOf(pod) : 'none'
  }
}

function sourceOf(pod: Pod): Source {
  const { namespace = '', labels = {}, annotations } = pod.metadata
  const { owner } = podFactsOf(pod)
  const account = pod.spec.serviceAccountName === 'default' ? undefined : pod.spec.serviceAccountName
  const config = podConfigOf(pod)
  const name = config?.service ?? new Annotations(annotations).text('connect-service')?.slice(0, 63) ?? account ?? workloadOf(pod)!
  const isEdge = !config && edgeNames.test(`${owner} ${labels['app.kubernetes.io/name']}`)
  return { namespace, owner, name, hasSidecar: config !== undefined, isEdge }
}
