/**
 * Chooses ports for sidecars registered without one: the port that the sidecar already has, else the lowest that no service of this host
 * uses. With a history, a sidecar gets its former port back, and gets the former port of another sidecar only as a last resort.
 */
import { MeshError } from '../../../lib/errors.ts'
import type { NodeService } from '../../../mesh/catalog/service.ts'

export interface PortHistory {
  /** Former ports by sidecar id, least recently chosen first. */
  readonly ports: ReadonlyMap<string, number>
  note(id: string, port: number): void
}

export class SidecarPorts {
  readonly #range: { min: number; max: number }
  readonly #services: ReadonlyMap<string, NodeService>
  readonly #history: PortHistory | undefined
  /** Ports of sidecars that are being registered. */
  readonly #reserved = new Map<string, number>()

  constructor(range: { min: number; max: number }, services: ReadonlyMap<string, NodeService>, history?: PortHistory) {
    this.#history = history
    this.#range = range
    this.#services = services
  }

  reserve(id: string, busy: readonly number[] = []): number {
    const { min, max } = this.#range
    const known = this.#services.get(id)?.port
    if (known) return known
    if (max <= 0)
      throw new MeshError(
        'bad-request',
        'Invalid SidecarService: no port was given and ports.sidecar_min_port is disabled; set one of them',
      )
    const taken = new Set([...busy, ...this.#reserved.values(), ...[...this.#services.values()].map(service => service.port)])
    for (const port of this.#candidates(id)) {
      if (taken.has(port) || port < min || port > max) continue
      this.#reserved.set(id, port)
      this.#history?.note(id, port)
      return port
    }
    throw new MeshError(
      'bad-request',
      `Invalid SidecarService: no port is free in ${min}-${max}; give the sidecar a port or widen the range`,
    )
  }

  /** Call when the registration has ended: the port is then in use by the service itself, or free. */
  release(id: string): void {
    this.#reserved.delete(id)
  }

  *#candidates(id: string): Generator<number> {
    const own = this.#history?.ports.get(id)
    if (own !== undefined) yield own
    const former = new Set(this.#history?.ports.values())
    for (let port = this.#range.min; port <= this.#range.max; port += 1) if (!former.has(port)) yield port
    yield* former
  }
}
