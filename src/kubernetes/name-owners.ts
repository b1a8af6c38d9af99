/**
 * Records which Kubernetes namespace owns each service name. The catalog has no namespaces, so a name belongs to the first namespace that
 * uses it, unless someone else has already given it access. Owners are stored in a ConfigMap, by compare-and-set. Only the cluster's
 * administrator releases or reassigns a name, because intentions that mention the name outlive its pods.
 */
import type { Tables } from '../agent/state/catalog/tables/tables.ts'
import { MeshError } from '../lib/errors.ts'
import { KeyedMutex } from '../lib/keyed-mutex.ts'
import { defaultPartition } from '../mesh/names/partition-name.ts'
import { hasStatus, type KubeClient } from './api/client.ts'
import { corePath, type ConfigMap } from './api/objects.ts'
import { foreignGrantTo, isUsedElsewhere } from './name-uses.ts'
import { checkServiceName, isQualifiedForAnother } from './service-names.ts'
import { partitionOfNamespace, type Settings } from './settings.ts'

export const namesConfigMap = 'isthmus-names'
/** The limit of names for each namespace, so that one namespace cannot fill the ConfigMap. */
const maxNames = 1000
const maxAttempts = 10

interface Sources {
  recorded(): ConfigMap | undefined
  tablesOf(partition: string): Tables | undefined
}

export class NameOwners {
  readonly #client: KubeClient
  readonly #settings: Settings
  readonly #sources: Sources
  readonly #lock = new KeyedMutex()

  constructor(client: KubeClient, settings: Settings, sources: Sources) {
    this.#client = client
    this.#settings = settings
    this.#sources = sources
  }

  belongsToAnother(service: string, namespace: string): boolean {
    return (this.#owner(service, namespace) ?? namespace) !== namespace
  }

  owns(service: string, namespace: string): boolean {
    return this.#owner(service, namespace) === namespace
  }

  /** Returns the reason why the namespace cannot claim the name, or undefined if it can claim the name or already owns it. */
  refusal(service: string, namespace: string, record = this.#sources.recorded()): string | undefined {
    const owner = this.#owner(service, namespace, record)
    if (owner !== undefined) return owner === namespace ? undefined : `belongs to the namespace ${owner}`
    if (isQualifiedForAnother(service, namespace)) return 'is reserved for the namespace that it names'
    const tables = this.#sources.tablesOf(partitionOfNamespace(this.#settings, namespace))
    if (tables && isUsedElsewhere(tables, service, namespace)) return 'is in use outside this namespace'
    const grant = tables && foreignGrantTo(service, namespace, tables, this.#allTables())
    if (grant) return `has access by ${grant}, and the ConfigMap ${namesConfigMap} does not assign it to this namespace`
    const count = Object.values(record?.data ?? {}).filter(each => each === namespace).length
    return count >= maxNames ? `exceeds the limit of ${maxNames} for a namespace` : undefined
  }

  /** Throws unless the namespace owns the name or could claim it. */
  check(service: string, namespace: string, record = this.#sources.recorded()): void {
    checkServiceName(service)
    const reason = this.refusal(service, namespace, record)
    if (reason === undefined) return
    const assign = `set "${this.#key(service, namespace)}: ${namespace}" in the ConfigMap ${this.#settings.namespace}/${namesConfigMap}`
    throw new MeshError('permission-denied', `the service name ${service} ${reason}; choose another name, or ${assign}`)
  }

  async claim(service: string, namespace: string): Promise<void> {
    this.check(service, namespace)
    if (this.#owner(service, namespace) === namespace) return
    const path = corePath(this.#settings.namespace, 'configmaps', namesConfigMap)
    await this.#lock.run('', async () => {
      for (let attempt = 1; ; attempt += 1) {
        const record = await this.#client.send<ConfigMap>('GET', path)
        this.check(service, namespace, record)
        const patch = {
          metadata: { resourceVersion: record.metadata.resourceVersion },
          data: { [this.#key(service, namespace)]: namespace },
        }
        try {
          return await this.#client.send('PATCH', path, patch)
        } catch (error) {
          if (!hasStatus(error, 409) || attempt === maxAttempts) throw error
        }
      }
    })
  }

  #allTables(): Tables[] {
    const others = this.#sources.tablesOf(defaultPartition)?.partitions().value ?? []
    return [defaultPartition, ...others.map(each => each.name)].flatMap(name => this.#sources.tablesOf(name) ?? [])
  }

  #key(service: string, namespace: string): string {
    const partition = partitionOfNamespace(this.#settings, namespace)
    return partition === defaultPartition ? service : `${service}.${partition}`
  }

  #owner(service: string, namespace: string, record = this.#sources.recorded()): string | undefined {
    const key = this.#key(service, namespace)
    return record?.data && Object.hasOwn(record.data, key) ? record.data[key] : undefined
  }
}
