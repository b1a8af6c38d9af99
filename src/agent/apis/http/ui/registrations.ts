/** An index of all local registrations, without their health, so that changes of checks do not rebuild it. It is not filtered by permissions. */
import type { ServiceName } from '../../../../mesh/explain/why-report.ts'
import { otherPartition } from '../../../../mesh/names/partition-name.ts'
import { nameKey, shown } from '../../../../mesh/names/service-name.ts'
import { leadsToService, type NodeService } from '../../../../mesh/catalog/service.ts'
import { readTogether } from '../../../state/catalog/tables/read-set.ts'
import type { Reading, Tables } from '../../../state/catalog/tables/tables.ts'

class Registrations {
  /** Services other than sidecars, by `nameKey`. */
  readonly services = new Map<string, { name: string; isInMesh: boolean }>()
  /** The names of the services of each node; without sidecars. */
  readonly byNode = new Map<string, string[]>()
  /** The service behind each sidecar, by the `nameKey` of the sidecar. */
  readonly servedBy = new Map<string, string>()
  /** Gateways of all kinds, by `nameKey`. */
  readonly gateways = new Map<string, { name: string; kind: string }>()
  /** Each distinct pair of a service and one of its upstreams. */
  readonly upstreams = new Map<string, [caller: string, upstream: ServiceName]>()
  readonly #callers = new Map<string, Set<string>>()

  constructor(nodes: readonly (readonly [node: string, services: NodeService[]])[], partition: string) {
    const inMesh = new Set<string>()
    for (const [node, services] of nodes) {
      const names: string[] = []
      for (const each of services) {
        if (each.kind === 'connect-proxy') inMesh.add(nameKey(this.#addSidecar(each, partition)))
        else names.push(each.service)
        if (each.kind?.endsWith('-gateway')) this.gateways.set(nameKey(each.service), { name: each.service, kind: each.kind })
        if (each.connect.native) inMesh.add(nameKey(each.service))
      }
      this.byNode.set(node, names)
    }
    for (const name of [...this.byNode.values()].flat()) this.services.set(nameKey(name), { name, isInMesh: inMesh.has(nameKey(name)) })
  }

  /** Local services that have registered this upstream. */
  callersOf(upstream: ServiceName): string[] {
    return [...(this.#callers.get(nameKey(shown(upstream))) ?? [])]
  }

  #addSidecar(sidecar: NodeService, partition: string): string {
    const served = sidecar.proxy.destinationServiceName ?? ''
    this.servedBy.set(nameKey(sidecar.service), served)
    for (const upstream of upstreamsOf(sidecar, partition)) {
      const key = nameKey(shown(upstream))
      this.upstreams.set(`${served}\0${key}`, [served, upstream])
      this.#callers.set(key, (this.#callers.get(key) ?? new Set<string>()).add(served))
    }
    return served
  }
}

/** Lists the service upstreams of a proxy. `own` is the proxy's partition. */
export function upstreamsOf({ proxy }: NodeService, own: string): ServiceName[] {
  return (proxy.upstreams ?? [])
    .filter(leadsToService)
    .map(each => nameIn(own, each.destinationName, each.destinationPeer, each.destinationPartition))
}

/** Builds a service name, which includes the partition only if that differs from `own`. */
export function nameIn(own: string, service: string, peer = '', named?: string): ServiceName {
  const partition = peer === '' ? otherPartition(named, own) : undefined
  return { service, peer, ...(partition && { partition }) }
}

const latest = new WeakMap<Tables, Reading<Registrations>>()

export function readRegistrations(tables: Tables): Reading<Registrations> {
  const before = latest.get(tables)
  if (before && tables.indexOf(before.topics) === before.index) return before
  const reading = readTogether(
    reads =>
      new Registrations(
        reads.read(tables.nodes()).map(({ node }) => [node, reads.read(tables.nodeServices(node))?.services ?? []]),
        tables.partitionName,
      ),
  )
  latest.set(tables, reading)
  return reading
}
