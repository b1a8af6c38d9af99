/** A server's view of its Kubernetes cluster. Every server has one, for admission and logins; only the leader reconciles. */
import type { ServerParts } from '../agent/apis/http/parts.ts'
import { MeshError } from '../lib/errors.ts'
import type { Logger } from '../lib/log.ts'
import type { KubeClient } from './api/client.ts'
import { Informer, type Mirror } from './api/informer.ts'
import { corePath, type ConfigMap, type CustomResource, type KubeObject, type Pod, type ResourceRule, type Service } from './api/objects.ts'
import { injectValues, labels } from './conventions.ts'
import { EndpointIndex, sliceOf, type Slice } from './endpoint-index.ts'
import { meshPodOf, type MeshPod } from './mesh-pod.ts'
import { NameOwners, namesConfigMap } from './name-owners.ts'
import { resourceKinds, resourcePath, type ResourceKind } from './resources/kinds.ts'
import { partitionOfNamespace, type Settings } from './settings.ts'

export class Cluster {
  readonly client: KubeClient
  readonly settings: Settings
  readonly agent: ServerParts
  readonly logger: Logger
  readonly pods: Mirror<MeshPod>
  readonly services: Mirror<Service>
  readonly slices: Mirror<Slice>
  readonly endpoints: EndpointIndex
  readonly namespaces: Mirror<KubeObject>
  readonly configMaps: Mirror<ConfigMap>
  readonly resources: ReadonlyMap<ResourceKind, Mirror<CustomResource>>
  readonly names: NameOwners
  readonly #resourceRules: Mirror<ResourceRule>[]

  constructor(client: KubeClient, settings: Settings, agent: ServerParts, logger: Logger) {
    this.client = client
    this.settings = settings
    this.agent = agent
    this.logger = logger
    this.pods = new Informer(client, { path: '/api/v1/pods', query: { labelSelector: labels.service }, project: meshPodOf }, logger)
    this.services = this.mirror('/api/v1/services')
    this.slices = new Informer(client, { path: '/apis/discovery.k8s.io/v1/endpointslices', project: sliceOf }, logger)
    this.endpoints = new EndpointIndex(this.pods, this.slices)
    this.namespaces = this.mirror('/api/v1/namespaces', { labelSelector: labels.inject })
    this.configMaps = this.mirror(corePath(settings.namespace, 'configmaps'))
    this.resources = new Map(resourceKinds.map(kind => [kind, this.mirror(resourcePath(kind))]))
    this.#resourceRules = ['limitranges', 'resourcequotas'].map(plural => this.mirror(`/api/v1/${plural}`))
    this.names = new NameOwners(client, settings, {
      recorded: () => this.configMap(namesConfigMap),
      tablesOf: partition => agent.partitions?.get(partition)?.tables,
    })
  }

  get rootsPem(): string {
    const { roots } = this.agent.ca.roots().value
    return roots.map(each => `${each.rootCert.trimEnd()}\n`).join('')
  }

  mirror<T extends KubeObject>(path: string, query?: Record<string, string>): Mirror<T> {
    return new Informer<T>(this.client, { path, query, project: each => each }, this.logger)
  }

  configMap(name: string): ConfigMap | undefined {
    return this.configMaps.items.get(`${this.settings.namespace}/${name}`)
  }

  resourceRules(namespace: string): ResourceRule[] {
    return this.#resourceRules.flatMap(({ items }) => [...items.values()].filter(each => each.metadata.namespace === namespace))
  }

  /** Reads the pod from the API server, because the informer's cache may be stale. */
  async livePod(namespace: string, name: string, uid: string): Promise<MeshPod | undefined> {
    const pod = await this.client.find<Pod>(corePath(namespace, 'pods', name))
    return pod?.metadata?.uid === uid ? meshPodOf(pod) : undefined
  }

  /** Finds a pod in the cache, or else at the API server. The arguments may come from a proxy's own metadata, so they are validated. */
  async findPod(namespace: string, name: string, uid: string): Promise<MeshPod | undefined> {
    if (![namespace, name].every(each => /^[a-z0-9][a-z0-9.-]*$/.test(each))) return undefined
    const known = this.pods.items.get(`${namespace}/${name}`)
    return known?.uid === uid ? known : this.livePod(namespace, name, uid)
  }

  injectLabel(namespace: string): string | undefined {
    return this.namespaces.items.get(namespace)?.metadata.labels?.[labels.inject]
  }

  isSamePartition(namespace: string, other: string): boolean {
    return partitionOfNamespace(this.settings, namespace) === partitionOfNamespace(this.settings, other)
  }

  /** Returns the Namespace object, and throws if the namespace is outside the mesh. */
  async meshNamespace(name: string): Promise<KubeObject> {
    const found = this.namespaces.items.get(name) ?? (await this.client.find<KubeObject>(`/api/v1/namespaces/${encodeURIComponent(name)}`))
    this.checkInjectLabel(name, found?.metadata.labels?.[labels.inject])
    return found!
  }

  /** Throws unless `value`, the namespace's inject label, admits the namespace to the mesh. */
  checkInjectLabel(namespace: string, value = ''): void {
    if (value === 'observe' && !this.settings.allowObserve)
      throw new MeshError(
        'permission-denied',
        `the namespace ${namespace} cannot be in the mode observe, which accepts plaintext, without the operator's consent; upgrade the Helm release with --reuse-values --set allowObserve=true`,
      )
    if (!injectValues.includes(value))
      throw new MeshError(
        'permission-denied',
        value === '' || value === 'disabled'
          ? `the namespace ${namespace} is not in the mesh; label it ${labels.inject}=enforce, or with another of the values ${injectValues.join(', ')}`
          : `${JSON.stringify(value)} is not a value of the label ${labels.inject}; give the namespace ${namespace} one of ${injectValues.join(', ')}`,
      )
  }
}
