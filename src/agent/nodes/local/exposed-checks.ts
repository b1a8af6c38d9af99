/**
 * `Expose.Checks`: HTTP and gRPC checks reach their app through its sidecar. Each check gets a port, which the catalog passes to the
 * sidecar's snapshot together with the check's target. The setting may come from a config entry, so the agent reads it from the snapshot
 * that it streams to the sidecar.
 */
import { hostPort } from '../../../lib/net/address.ts'
import type { Clock } from '../../../lib/clock.ts'
import { MeshError } from '../../../lib/errors.ts'
import type { CheckDefinition, HealthCheck } from '../../../mesh/catalog/check.ts'
import { exposedAddress, exposableUrl } from '../../../mesh/catalog/exposed-check.ts'
import { isSameName } from '../../../mesh/names/service-name.ts'
import type { NodeService } from '../../../mesh/catalog/service.ts'
import type { LocalChecks } from './local-checks.ts'

export interface ExposedChecksOptions {
  services: ReadonlyMap<string, NodeService>
  checks: Pick<LocalChecks, 'get' | 'all'>
  node: { address: string }
  ports: { min: number; max: number } | undefined
  clock: Clock
}

/** A passing check still probes the app directly for this long, so that it does not fail before the sidecar has opened its port. */
const openingMs = 2000

export class ExposedChecks {
  /** Whether each proxy has `Expose.Checks`, by proxy id. Until a sidecar has connected, its checks stay as they were stored. */
  readonly wanted = new Map<string, boolean>()
  /** When the sidecar is expected to listen on each port, in monotonic ms. */
  readonly #openAtMs = new Map<number, number>()
  readonly #options: ExposedChecksOptions

  constructor(options: ExposedChecksOptions) {
    this.#options = options
  }

  isWanted({ checkId, serviceId }: HealthCheck, definition: CheckDefinition | undefined): boolean {
    const sidecar = definition && exposableUrl(definition) && this.#sidecarOf(serviceId)
    // A confined check is one that another host registered without authority over this node. It must neither open a port on this host nor
    // dial one.
    if (sidecar && definition.confinedTo !== undefined && !sidecar.runsElsewhere) return false
    return sidecar ? (this.wanted.get(sidecar.id) ?? Boolean(this.#options.checks.get(checkId)?.exposedPort)) : false
  }

  /** Returns the check with its exposed port assigned or removed. The query and credentials of its URL are kept out of the catalog. */
  assign(check: HealthCheck, definition: CheckDefinition | undefined): HealthCheck {
    if (!this.isWanted(check, definition)) return check.exposedPort ? { ...check, exposedPort: 0, definition: {} } : check
    const { origin, pathname } = exposableUrl(definition!)!
    const exposedPort = this.#options.checks.get(check.checkId)?.exposedPort || this.#freePort()
    return { ...check, exposedPort, definition: definition!.http ? { http: origin + pathname } : { grpc: definition!.grpc } }
  }

  /** Returns the definition that a probe uses: for an exposed check, it targets the sidecar's port. */
  reroute({ exposedPort, serviceId, status }: HealthCheck, definition: CheckDefinition): CheckDefinition {
    const service = exposedPort ? this.#sidecarOf(serviceId) : undefined
    const url = service && exposableUrl(definition)
    if (!url || (status !== 'critical' && this.#options.clock.monotonicMs() < (this.#openAtMs.get(exposedPort) ?? 0))) return definition
    const address = hostPort(exposedAddress({ node: this.#options.node, service }), exposedPort)
    url.host = address
    return definition.http ? { ...definition, http: url.href } : { ...definition, grpc: definition.grpc!.replace(/^[^/]*/, address) }
  }

  /** Finds the sidecar of a service. The destination name must match, too, because the proxy's token was authorized for that name. */
  #sidecarOf(serviceId: string): NodeService | undefined {
    const { services } = this.#options
    const app = services.get(serviceId)
    if (app === undefined) return undefined
    for (const each of services.values())
      if (each.proxy.destinationServiceId === serviceId && isSameName(each.proxy.destinationServiceName ?? '', app.service)) return each
    return undefined
  }

  #freePort(): number {
    const { services, checks, ports: { min, max } = { min: 0, max: 0 } } = this.#options
    const taken = new Set([
      ...[...checks.all().values()].map(each => each.exposedPort),
      ...[...services.values()].flatMap(({ port, proxy }) => [port, ...(proxy.expose.paths ?? []).map(each => each.listenerPort)]),
    ])
    for (let port = min; port > 0 && port <= max; port += 1) {
      if (taken.has(port)) continue
      this.#openAtMs.set(port, this.#options.clock.monotonicMs() + openingMs)
      return port
    }
    throw new MeshError(
      'bad-request',
      `Expose.Checks: no port is free in ${min}-${max}; widen ports.expose_min_port and ports.expose_max_port`,
    )
  }
}
