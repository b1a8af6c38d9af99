/**
 * Corrects snapshots from a server with what this host's agent knows first-hand: its own services and their checks. While a server answers,
 * the agent only marks instances unhealthy that have failed here. While no server answers, the agent alone decides the health of this
 * host's instances.
 */
import { aggregateStatus, type AggregateStatus } from '../../../mesh/catalog/check.ts'
import { clientOnlyService } from '../../../mesh/catalog/client-only.ts'
import type { CheckServiceNode } from '../../../mesh/catalog/service.ts'
import { isManaged } from '../../../mesh/catalog/single-host.ts'
import type { Endpoint, Endpoints, hostHealthFields, Self } from '../../../mesh/snapshot/snapshot.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import { isDown } from '../../state/catalog/endpoints.ts'
import { appOf, isDraining } from './sidecar.ts'
import { SnapshotBuilder, versionOf } from './snapshot-builder.ts'
import { hostSource, registersHostSource } from '../../../mesh/catalog/source-address.ts'

/** A resource as it is sent: `text` is its JSON. */
export interface SentResource {
  kind: string
  version: string
  text: string
}

export class OwnHost {
  readonly #tables: Tables
  readonly #node: string
  /** Prefix of the ids of this host's endpoints, as it appears in the JSON of a resource. */
  readonly #mark: string
  readonly #isRemoved: () => boolean

  /** While `isRemoved` returns true, the sidecars refuse their callers, because no revocation would reach them. */
  constructor(tables: Tables, node: string, isRemoved = () => false) {
    this.#isRemoved = isRemoved
    this.#tables = tables
    this.#node = node
    this.#mark = JSON.stringify(`${node}/`).slice(0, -1)
  }

  /** Calls `listener` after each change of a service or check of this host. */
  onChange(listener: () => void): { close(): void } {
    return this.#tables.subscribe(
      () => [...this.#tables.nodeServices(this.#node).topics, ...this.#tables.checksOfNode(this.#node).topics],
      listener,
    )
  }

  /**
   * Returns the corrected resource, or the same object if it needs no correction. `isConfirmed` means that a server is reachable and sent
   * it.
   */
  correct(resource: SentResource, isConfirmed: boolean): SentResource {
    if (resource.kind === 'endpoints' && resource.text.includes(this.#mark)) {
      return replaced<Endpoints>(resource, value => {
        const endpoints = value.endpoints.map(each => this.#endpoint(each, isConfirmed))
        return endpoints.some((each, i) => each !== value.endpoints[i]) ? { ...value, endpoints } : value
      })
    }
    if (resource.kind !== 'self') return resource
    return replaced<Self>(resource, value => (isConfirmed ? this.#withHostSource(value) : this.#self(value)))
  }

  addsOwnEndpoint(before: ReadonlyMap<string, SentResource>, after: ReadonlyMap<string, SentResource>): boolean {
    const countIn = (resource?: SentResource) => resource?.text.split(this.#mark).length ?? 1
    return [...after].some(([key, each]) => each.version !== before.get(key)?.version && countIn(each) > countIn(before.get(key)))
  }

  /** A server omits the source address `host` until it has stored the new registration. */
  #withHostSource(self: Self): Self {
    const isOmitted = self.app?.sourceAddress !== hostSource && registersHostSource(this.#tables.serviceOf(this.#node, self.proxyId))
    return self.app && isOmitted && !self.isManaged ? { ...self, app: { ...self.app, sourceAddress: hostSource } } : self
  }

  #endpoint(endpoint: Endpoint, isConfirmed: boolean): Endpoint {
    const prefix = `${this.#node}/`
    if (!endpoint.id.startsWith(prefix)) return endpoint
    const status = this.#statusOf(endpoint.id.slice(prefix.length, endpoint.id.lastIndexOf('@')))
    if (status === undefined || isDown(status)) return endpoint.healthy ? { ...endpoint, healthy: false } : endpoint
    // An instance with a warning is not marked healthy here: only the server knows whether callers accept warnings.
    return isConfirmed || status !== 'passing' || endpoint.healthy ? endpoint : { ...endpoint, healthy: true }
  }

  #self(self: Self): Self {
    const instance = this.#instanceOf(self.proxyId)
    if (!instance) return self.deregistered || clientOnlyService(self.proxyId) ? self : { ...self, draining: true, deregistered: true }
    // The proxy may have been registered again since a server reported it as deregistered.
    const { deregistered: _, ...registered } = self
    const isSidecar = self.kind === 'sidecar'
    const draining = isSidecar
      ? isDraining(instance, self.service, new SnapshotBuilder(), this.#tables)
      : aggregateStatus(instance.checks) === 'maintenance'
    // Keep the app's address if the id is now registered for a proxy on another host. A proxy of this host may still be running for an
    // earlier registration of that id. Also keep that of a shared app, because the cached intentions may not be meant for another one.
    const app =
      isSidecar && !instance.service.runsElsewhere && !isManaged(instance.service)
        ? appOf(instance.service, self.app?.sourceAddress)
        : self.app
    const refusesCallers = isSidecar && (this.#isRemoved() || (draining && this.#isFailing(self.serviceId)))
    const isSame = draining === self.draining && !refusesCallers && !self.deregistered && JSON.stringify(app) === JSON.stringify(self.app)
    const health: Pick<Self, (typeof hostHealthFields.self)[number]> = {
      ...(app && { app }),
      draining,
      ...(refusesCallers && { refusesCallers }),
    }
    return isSame ? self : { ...registered, ...health }
  }

  /**
   * Whether a check of the instance is critical. Maintenance mode does not count, because the app can still serve callers that have not
   * learned of it yet.
   */
  #isFailing(serviceId: string): boolean {
    return this.#instanceOf(serviceId)?.checks.some(each => aggregateStatus([each]) === 'critical') === true
  }

  /** Returns the health of a local instance; undefined if it is no longer registered. */
  #statusOf(serviceId: string): AggregateStatus | undefined {
    const instance = this.#instanceOf(serviceId)
    return instance && aggregateStatus(instance.checks)
  }

  #instanceOf(serviceId: string): CheckServiceNode | undefined {
    const service = this.#tables.serviceOf(this.#node, serviceId)
    if (!service) return undefined
    const { destinationServiceName } = service.proxy
    const all =
      service.kind === 'connect-proxy' && destinationServiceName
        ? this.#tables.connectInstances(destinationServiceName)
        : service.kind === 'mesh-gateway'
          ? this.#tables.gateways()
          : this.#tables.instances(service.service)
    return all.value.find(each => each.service.id === serviceId)
  }
}

/** Applies `change` to a resource. The result gets the version that a server would compute for the same content. */
function replaced<T extends object>(resource: SentResource, change: (value: T) => T): SentResource {
  const sent = JSON.parse(resource.text) as { value: T }
  const value = change(sent.value)
  if (value === sent.value) return resource
  const version = versionOf(value)
  return { kind: resource.kind, version, text: JSON.stringify({ ...sent, version, value }) }
}
