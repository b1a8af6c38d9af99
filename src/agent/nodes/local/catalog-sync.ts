/** Keeps the catalog's records of this node equal to the services and checks that its agent has. */
import { setImmediate } from 'node:timers/promises'
import { isDeepStrictEqual } from 'node:util'
import type { HealthCheck } from '../../../mesh/catalog/check.ts'
import type { Node } from '../../../mesh/catalog/node.ts'
import type { NodeService } from '../../../mesh/catalog/service.ts'
import type { Catalog } from '../../state/catalog/catalog.ts'
import { livenessCheck, livenessId } from '../../state/catalog/liveness-check.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import type { LocalChecks } from './local-checks.ts'

export interface CatalogSyncOptions {
  tables: Tables
  catalog: Pick<Catalog, 'register' | 'deregister'>
  node: Node
  /** Port and meta of this server's `consul` service instance. */
  serverService?: { port: number; meta: Record<string, string> }
  /** The services of the agent, by id. */
  services: ReadonlyMap<string, NodeService>
  checks: Pick<LocalChecks, 'get' | 'ofService'>
  /** Runs `work` under the lock of the service, so that it cannot change meanwhile. */
  locked: (id: string, work: () => Promise<void>) => Promise<void>
}

const maxChecksAtOnce = 100

export class CatalogSync {
  readonly #options: CatalogSyncOptions
  #node: Node

  constructor(options: CatalogSyncOptions) {
    this.#options = options
    this.#node = options.node
  }

  /** Replaces the node's meta from the configuration. */
  async describeNode(meta: Record<string, string>): Promise<void> {
    const node = this.#node
    const own = Object.entries(node.meta ?? {}).filter(([key]) => key.startsWith('consul-'))
    const next = { ...Object.fromEntries(own), ...meta }
    if (isDeepStrictEqual(next, node.meta)) return
    this.#node = { ...node, meta: next }
    try {
      await this.#registerNode()
    } catch (error) {
      // Roll back, or the next reload would find nothing to change.
      this.#node = node
      throw error
    }
  }

  async moveNode({ address, taggedAddresses }: Node): Promise<void> {
    this.#node = { ...this.#node, address, taggedAddresses }
    await this.#registerNode()
  }

  /** Corrects the catalog where it differs from the local state. Writes nothing otherwise. */
  async repair(): Promise<void> {
    await this.#registerNode()
    await this.#repairServices()
  }

  async #registerNode(): Promise<void> {
    const node = this.#node
    const { catalog, serverService } = this.#options
    await catalog.register({
      node: node.node,
      address: node.address,
      id: node.id,
      taggedAddresses: node.taggedAddresses,
      nodeMeta: node.meta,
      locality: node.locality,
      service: serverService && { id: 'consul', service: 'consul', port: serverService.port, meta: serverService.meta },
      check: livenessCheck(true),
    })
  }

  async #repairServices(): Promise<void> {
    const { services, checks, tables, locked } = this.#options
    await this.#register(undefined, checks.ofService(''))
    // Copy the ids, because services may be added or removed meanwhile.
    const ids = [...services.keys()]
    for (const id of ids) {
      // Yield, so that many unchanged services do not block the event loop.
      await setImmediate()
      await locked(id, async () => {
        const current = services.get(id)
        if (!current) return
        // With EnableTagOverride, the tags in the catalog win.
        const known = current.enableTagOverride ? tables.serviceOf(this.#node.node, current.id) : undefined
        await this.#register(known ? { ...current, tags: known.tags } : current, checks.ofService(current.id))
      })
    }
  }

  /** Removes the catalog's services and checks of this node that the agent does not have. Call it after a restart. */
  async removeForeign(): Promise<void> {
    const { catalog, tables, services, checks } = this.#options
    const node = this.#node.node
    for (const { id } of tables.nodeServices(node).value?.services ?? []) {
      if (id !== 'consul' && !services.has(id)) await catalog.deregister({ node, serviceId: id })
    }
    for (const { checkId } of tables.checksOfNode(node).value) {
      if (checkId !== livenessId && !checks.get(checkId)) await catalog.deregister({ node, checkId })
    }
  }

  /** Registers a service and its checks, at most 100 checks at a time. */
  async #register(service: NodeService | undefined, checks: readonly HealthCheck[]): Promise<void> {
    for (let i = 0; i === 0 || i < checks.length; i += maxChecksAtOnce) {
      await this.#options.catalog.register({
        node: this.#node.node,
        skipNodeUpdate: true,
        service: i === 0 ? service : undefined,
        checks: checks.slice(i, i + maxChecksAtOnce),
      })
    }
  }
}
