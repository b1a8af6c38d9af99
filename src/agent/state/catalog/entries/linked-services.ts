/**
 * Finds the services that terminating-gateway entries link. The instances of a gateway are mesh endpoints of each service that its entry
 * links: by name, or by `*` if the service has an instance that is neither a proxy nor native, or is a Destination.
 */
import type { ServiceDefaults } from '../../../../mesh/config/config-entry.ts'
import type { TerminatingGateway, TerminatingLink } from '../../../../mesh/config/terminating-entry.ts'
import { neverExported } from '../../../../mesh/routing/exported.ts'
import { isSameName, nameKey } from '../../../../mesh/names/service-name.ts'
import { isTypical, type CheckServiceNode } from '../../../../mesh/catalog/service.ts'
import { destinationOf } from '../../../../mesh/plan/transparent.ts'
import { linkedAs, nameOwner } from '../name-owner.ts'
import { ReadSet } from '../tables/read-set.ts'
import type { Reading } from '../tables/topics.ts'

type Instances = readonly CheckServiceNode[]

interface LinkTables {
  configEntry(kind: 'service-defaults', name: string): Reading<ServiceDefaults | undefined>
  configEntries(kind: 'terminating-gateway'): Reading<TerminatingGateway[]>
  instances(service: string): Reading<CheckServiceNode[]>
}

const byName = new WeakMap<TerminatingGateway, Map<string, TerminatingLink>>()

/** Returns the entry's link that names the service, or else its `*` link. `instances` and `defaults` are called only for `*`. */
export function linkOf(
  entry: TerminatingGateway,
  service: string,
  instances: () => Instances,
  defaults: () => ServiceDefaults | undefined,
): TerminatingLink | undefined {
  let links = byName.get(entry)
  if (links === undefined) byName.set(entry, (links = new Map(entry.services?.toReversed().map(link => [nameKey(link.name), link]))))
  if (service === '*') return undefined
  const named = links.get(nameKey(service))
  if (named !== undefined || !links.has('*') || isSameName(service, neverExported)) return named
  return plainInstances(instances()).length > 0 || destinationOf(defaults()) ? links.get('*') : undefined
}

const plain = new WeakMap<Instances, Instances>()

/**
 * Returns the instances that a gateway can dial, which expect no mesh certificate. If service names differ only in case, only the instances
 * of the first registered name count.
 */
export function plainInstances(instances: Instances): Instances {
  let found = plain.get(instances)
  if (found === undefined) {
    found = nameOwner(instances.filter(({ service }) => isTypical(service.kind) && !service.connect.native)).instances
    plain.set(instances, found)
  }
  return found
}

export function isTerminating({ service }: CheckServiceNode): boolean {
  return service.kind === 'terminating-gateway'
}

/** Cache for `withGateways`, keyed by the service's instance array, or by its link or Destination if it has no instances. */
const joined = new WeakMap<object, { from: Instances[]; value: CheckServiceNode[] }>()

/** Adds the gateways that link a service to its sidecars and native instances. Returns the same array until one of them changes. */
export function withGateways(own: Reading<CheckServiceNode[]>, service: string, tables: LinkTables): Reading<CheckServiceNode[]> {
  const reads = new ReadSet()
  reads.read(own)
  const instances = () => reads.read(tables.instances(service))
  const defaults = () => reads.read(tables.configEntry('service-defaults', service))
  const links = reads.read(tables.configEntries('terminating-gateway')).flatMap(entry => {
    const link = linkOf(entry, service, instances, defaults)
    return link === undefined ? [] : [{ link, gateways: reads.read(tables.instances(entry.name)) }]
  })
  if (links.length === 0) return reads.reading(own.value)
  const [{ link }] = links as [(typeof links)[number]]
  const behind = instances()
  const from = [own.value, ...links.map(({ gateways }) => gateways)].filter(each => each.length > 0)
  const named = behind.length === 0 && link.name === '*' ? defaults()! : link
  const key = behind.length > 0 ? behind : named
  let known = joined.get(key)
  if (known?.from.length !== from.length || known.from.some((each, i) => each !== from[i])) {
    const spelling = nameOwner(own.value).spelling ?? nameOwner(plainInstances(behind)).spelling ?? named.name
    const gateways = links.flatMap(each => nameOwner(each.gateways.filter(isTerminating)).instances)
    joined.set(key, (known = { from, value: [...own.value, ...gateways.map(each => linkedAs(spelling, each))] }))
  }
  return reads.reading(known.value)
}
