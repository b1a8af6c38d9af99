/** Views of services, instances and nodes. A sidecar is shown as part of the instance that it serves. */
import { hostPort } from '../../../../lib/net/address.ts'
import { forEachInSlices, nextSlice } from '../../../../lib/time/slices.ts'
import { aggregateStatus, HealthCheck } from '../../../../mesh/catalog/check.ts'
import type { ServiceName } from '../../../../mesh/explain/why-report.ts'
import { defaultPartition } from '../../../../mesh/names/partition-name.ts'
import { isExportedToPartition } from '../../../../mesh/routing/exported.ts'
import { nameKey } from '../../../../mesh/names/service-name.ts'
import type { CheckServiceNode } from '../../../../mesh/catalog/service.ts'
import type { CheckRow, HealthView, InstanceRow, NodeRow, NodeView, ServiceRow } from '../../../../wire/views/ui-views.ts'
import type { ReadSet } from '../../../state/catalog/tables/read-set.ts'
import type { Tables } from '../../../state/catalog/tables/tables.ts'
import { mayReadImported } from '../../../state/catalog/tables/visible-tables.ts'
import { isDown, servingStatus } from '../../../state/catalog/endpoints.ts'
import { peersOf } from '../endpoints/ui/ui-summary.ts'
import { perNode } from './per-node.ts'
import { readRegistrations } from './registrations.ts'
import type { ViewCall } from './view.ts'

const maxFailing = 20
/** From this number of instances on, the service rows are precomputed in time slices, so that they do not block the event loop. */
const manyInstances = 2000

type Instances = readonly CheckServiceNode[]
const none: Instances = []
const isSidecar = ({ service }: CheckServiceNode) => service.kind === 'connect-proxy'

/** Cached rows by instance list. The tables return the same list object until one of its instances changes. */
const knownRows = new WeakMap<Instances, { proxies: Instances; row: ServiceRow }>()
const localRows = new WeakMap<ViewCall['identity'], { registrations: object; byName: Map<string, ServiceRow> }>()

/** The pending cache warm-up of each `Tables`. The value becomes undefined once the caches are filled. */
const warming = new WeakMap<Tables, Promise<void> | undefined>()

export function warmServiceRows(tables: Tables): Promise<void> | undefined {
  if (warming.has(tables)) return warming.get(tables)
  const { services, byNode } = readRegistrations(tables).value
  if ([...byNode.values()].reduce((sum, names) => sum + names.length, 0) < manyInstances) return undefined
  const fill = async () => {
    await nextSlice()
    await forEachInSlices(services.values(), ({ name, isInMesh }) => {
      const instances = tables.instances(name).value
      if (instances.length > 0) serviceRow(instances, isInMesh ? tables.connectInstances(name).value : none)
    })
    await nextSlice()
  }
  // Ignore errors here: `serviceRows` will hit the same error and report it.
  const markWarm = () => void warming.set(tables, undefined)
  return warming.set(tables, fill().then(markWarm, markWarm)).get(tables)
}

export function serviceRows(call: ViewCall, reads: ReadSet): ServiceRow[] {
  const {
    agent: { tables },
    unfiltered,
    identity,
  } = call
  const registrations = readRegistrations(unfiltered).value
  if (localRows.get(identity)?.registrations !== registrations) localRows.set(identity, { registrations, byName: new Map() })
  const { byName } = localRows.get(identity)!
  const changed = new Set<string>()
  perNode(call, reads, ({ services }) => services.forEach(name => changed.add(nameKey(name))))
  for (const key of changed) {
    const { name, isInMesh } = registrations.services.get(key)!
    const instances = tables.instances(name).value
    if (instances.length > 0) byName.set(key, serviceRow(instances, isInMesh ? tables.connectInstances(name).value : none))
  }
  const rows = [...byName.values()]
  for (const peer of peersOf(unfiltered, reads)) {
    for (const { service } of reads.read(tables.importedServices(peer))) {
      const instances = reads.read(tables.instances(service, peer))
      if (instances.every(isSidecar)) continue
      const gateways = reads.read(tables.connectInstances(service, peer))
      rows.push(serviceRow(withGatewayCheck(instances, gateways, call, reads), gateways))
    }
  }
  return [...rows, ...partitionRows(call, reads)]
}

/**
 * Rows for the services with instances that other partitions export to this one. They need the same permissions as services imported from a
 * peer.
 */
function partitionRows({ unfiltered, caller }: ViewCall, reads: ReadSet): ServiceRow[] {
  if (!caller.overlooks && !mayReadImported(caller.authorizer)) return []
  const own = unfiltered.partitionName
  const created = reads.read(unfiltered.foreign(defaultPartition).read(tables => tables.partitions()))
  const others = [defaultPartition, ...created.map(({ name }) => name)].filter(name => name !== own)
  return others.flatMap(partition => {
    const foreign = unfiltered.foreign(partition)
    const entry = reads.read(foreign.configEntry('exported-services', partition))
    const isExported = (name: string) => isExportedToPartition(entry, name, own)
    const names = isExported('*') ? [...reads.read(foreign.services()).keys()] : (entry?.services ?? []).map(({ name }) => name)
    return [...new Set(names.filter(isExported).map(nameKey))].flatMap(name => {
      const instances = reads.read(foreign.instances(name))
      if (instances.every(({ service }) => service.kind)) return []
      const row = serviceRow(instances, reads.read(foreign.connectInstances(name)))
      return { ...row, id: serviceRowId({ ...row, partition }), partition }
    })
  })
}

export function serviceRowId({ service, peer, partition }: ServiceName): string {
  return `${service} ${peer}${partition ? ` ${partition}` : ''}`
}

function serviceRow(instances: Instances, proxies: Instances): ServiceRow {
  const known = knownRows.get(instances)
  if (known?.proxies === proxies) return known.row
  const { service, peerName: peer, kind } = instances[0]!.service
  const checks = withSidecars(instances, proxies).map(each => each.checks)
  const row = {
    id: serviceRowId({ service, peer }),
    service,
    peer,
    kind: kind || (proxies.length > 0 ? 'mesh' : ''),
    instances: instances.length,
    healthy: checks.filter(each => !isDown(aggregateStatus(each))).length,
    status: aggregateStatus(checks.flat()),
    tags: [...new Set(instances.flatMap(each => each.service.tags))],
  }
  knownRows.set(instances, { proxies, row })
  return row
}

/**
 * Adds a failing check to the instances of a peer's service if no gateway leads to them. A service that never had a gateway only gets a
 * warning, because it may be exported only for discovery.
 */
function withGatewayCheck(instances: Instances, gateways: Instances, { unfiltered }: ViewCall, reads: ReadSet): Instances {
  // A peer marks its gateways as down for a service without a healthy instance, which has failing checks of its own.
  if (gateways.some(each => !isDown(servingStatus(each))) || instances.every(each => isDown(servingStatus(each)))) return instances
  const { service, peerName: peer } = instances[0]!.service
  const isOfMesh = gateways.length > 0 || reads.read(unfiltered.importedName(service, peer))?.lastProtocol !== undefined
  const cause = gateways.length > 0 ? 'no healthy mesh gateway' : 'no mesh gateway, or no sidecar of this service'
  const check = HealthCheck.parse({
    name: 'Mesh gateway',
    status: isOfMesh ? 'critical' : 'warning',
    output: `${peer} has ${cause}, so calls through the mesh fail.`,
  })
  return instances.map(each => ({ ...each, checks: [...each.checks, check] }))
}

/** Adds to each instance its sidecar and the sidecar's checks. */
function withSidecars(instances: Instances, proxies: Instances): (CheckServiceNode & { sidecar?: CheckServiceNode })[] {
  const served = ({ node, service: { proxy } }: CheckServiceNode) =>
    `${node.node}\0${proxy.destinationServiceId || proxy.destinationServiceName}`
  const sidecars = new Map(proxies.filter(isSidecar).map(each => [served(each), each]))
  return instances.map(instance => {
    const { node, service, checks } = instance
    const sidecar = sidecars.get(`${node.node}\0${service.id}`) ?? sidecars.get(`${node.node}\0${service.service}`)
    return sidecar ? { node, service, sidecar, checks: [...checks, ...sidecar.checks.filter(each => each.serviceId !== '')] } : instance
  })
}

function checkRow(check: HealthCheck): CheckRow {
  return { name: check.name || check.checkId, status: aggregateStatus([check]), output: check.output || check.notes }
}

function addressOf({ node, service }: Pick<CheckServiceNode, 'node' | 'service'>): string {
  const host = service.address || node.address
  return service.socketPath || (service.port ? hostPort(host, service.port) : host)
}

function rowsOf(instances: Instances, proxies: Instances): InstanceRow[] {
  return withSidecars(instances, proxies).map(({ node, service, checks, sidecar }) => ({
    id: `${node.node}\n${service.id}`,
    service: service.service,
    serviceId: service.id,
    node: node.node,
    address: addressOf({ node, service }),
    sidecar: sidecar ? addressOf(sidecar) : '',
    status: aggregateStatus(checks),
    tags: service.tags,
    meta: service.meta ?? {},
    checks: checks.map(checkRow),
  }))
}

export function instanceRows(call: ViewCall, reads: ReadSet): InstanceRow[] {
  const {
    agent: { tables },
    query,
  } = call
  const [name, peer] = [query.get('name'), query.get('peer')]
  const [instances, proxies] = [reads.read(tables.instances(name, peer)), reads.read(tables.connectInstances(name, peer))]
  return rowsOf(peer === '' ? instances : withGatewayCheck(instances, proxies, call, reads), proxies)
}

export function nodeRows(call: ViewCall, reads: ReadSet): NodeRow[] {
  const { agent, caller } = call
  return perNode(call, reads, ({ node, checks, services }) => {
    const address = agent.tables.node(node).value?.address
    if (address === undefined) return []
    return {
      id: node,
      address,
      status: aggregateStatus(checks.filter(each => each.serviceId === '')),
      services: caller.only(services, name => caller.may('service', 'read', name)).length,
      failing: checks.filter(each => each.status !== 'passing').length,
    }
  }).flat()
}

export function nodeView({ agent: { tables }, query }: ViewCall, reads: ReadSet): NodeView | null {
  const found = reads.read(tables.nodeServices(query.get('name')))
  if (!found) return null
  const { node, services } = found
  const checks = reads.read(tables.checksOfNode(node.node))
  const own = checks.filter(each => each.serviceId === '')
  const all = services.map(service => ({ node, service, checks: [...own, ...checks.filter(each => each.serviceId === service.id)] }))
  const instances = rowsOf(
    all.filter(each => !isSidecar(each)),
    all,
  )
  return { address: node.address, status: aggregateStatus(own), meta: node.meta ?? {}, checks: own.map(checkRow), instances }
}

export function healthView(call: ViewCall, reads: ReadSet): HealthView {
  const {
    agent: { tables },
    unfiltered,
    caller,
  } = call
  const { services, servedBy } = reads.read(readRegistrations(unfiltered))
  const failing = perNode(call, reads, ({ checks }) => checks.filter(each => each.status !== 'passing')).flat()
  failing.sort((a, b) => Number(b.status === 'critical') - Number(a.status === 'critical'))
  return {
    // As in the service list, a service counts only if the token may read one of its instances, which also needs `node:read`.
    services:
      caller.authorizer.allowsAll('service', 'read') && caller.authorizer.allowsAll('node', 'read')
        ? services.size
        : [...services.values()].filter(({ name }) => tables.instances(name).value.length > 0).length,
    nodes: reads.read(tables.nodes()).length,
    gateways: reads.read(tables.gateways()).length,
    failingCount: failing.length,
    failing: failing
      .slice(0, maxFailing)
      .map(each => ({ ...checkRow(each), node: each.node, service: servedBy.get(nameKey(each.serviceName)) ?? each.serviceName })),
  }
}
