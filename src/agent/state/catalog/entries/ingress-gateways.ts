/** Finds the ingress gateways that expose a service: by its name, or by `*` if it is in the mesh and has the protocol of the listener. */
import type { IngressGateway } from '../../../../mesh/config/gateway-entry.ts'
import { isSameName } from '../../../../mesh/names/service-name.ts'
import type { CheckServiceNode } from '../../../../mesh/catalog/service.ts'
import { readTogether, type ReadSet } from '../tables/read-set.ts'
import type { Reading } from '../tables/topics.ts'

interface IngressTables {
  configEntries(kind: 'ingress-gateway'): Reading<IngressGateway[]>
  instances(service: string): Reading<CheckServiceNode[]>
  connectInstances(service: string): Reading<CheckServiceNode[]>
  protocol(service: string): Reading<string>
}

/** Whether the wildcard `*` on a listener with this protocol matches the service. */
export function isInWildcard(tables: IngressTables, service: string, protocol: string, reads: ReadSet): boolean {
  return (
    reads.read(tables.protocol(service)) === protocol &&
    reads.read(tables.instances(service)).length > 0 &&
    reads.read(tables.connectInstances(service)).length > 0
  )
}

/** Returns the names of the ingress gateways that expose the service. */
export function ingressGateways(tables: IngressTables, service: string, reads: ReadSet): string[] {
  const exposes = ({ listeners }: IngressGateway) =>
    listeners?.some(({ protocol, services }) =>
      services.some(({ name, partition }) =>
        name === '*' ? isInWildcard(tables, service, protocol, reads) : !partition && isSameName(name, service),
      ),
    )
  return reads
    .read(tables.configEntries('ingress-gateway'))
    .filter(exposes)
    .map(({ name }) => name)
}

/** Returns the instances of the ingress gateways that expose the service. Other kinds of services with a gateway's name are left out. */
export function ingressInstances(tables: IngressTables, service: string): Reading<CheckServiceNode[]> {
  return readTogether(reads =>
    ingressGateways(tables, service, reads)
      .flatMap(gateway => reads.read(tables.instances(gateway)))
      .filter(each => each.service.kind === 'ingress-gateway'),
  )
}
