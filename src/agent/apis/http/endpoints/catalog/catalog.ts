/** /v1/catalog: the services and nodes of this cluster, or with ?peer= those imported from a peer. */
import { deregisterPermissions, registerPermissions } from './registration-permissions.ts'
import { admitted, demandCheckRoom } from './registration-quota.ts'
import * as z from 'zod'
import { MeshError } from '../../../../../lib/errors.ts'
import { forEachInSlices, mapInSlices } from '../../../../../lib/time/slices.ts'
import { HealthCheck } from '../../../../../mesh/catalog/check.ts'
import { Locality, Node } from '../../../../../mesh/catalog/node.ts'
import { type CheckServiceNode, NodeService } from '../../../../../mesh/catalog/service.ts'
import type { Reading } from '../../../../state/catalog/tables/tables.ts'
import type { ReadTables } from '../../../../state/catalog/tables/visible-tables.ts'
import { hasNodeMeta, hasTags, readHeaders } from '../../catalog-reads.ts'
import { nearFirst } from '../../asked-agent.ts'
import { blockingRead } from '../../blocking.ts'
import { encodeNode, encodeService, encodeServiceNode, serviceNodeOf } from '../../encoding.ts'
import { badRequest } from '../../errors.ts'
import { applyFilter, compileFilter } from '../../filter.ts'
import { encodeGatewayService, gatewayServices } from './gateway-services.ts'
import { nodeIdAfter } from '../../../../state/catalog/node-id.ts'
import { readTogether } from '../../../../state/catalog/tables/read-set.ts'
import { LazyList } from '../../json-text.ts'
import { cacheHeaders, json, noteHeader } from '../../reply.ts'
import { checkDatacenter, decodeBody, refusePeer } from '../../request.ts'
import { type Call, type Route, route } from '../../route.ts'
import { importedNodes, instancesOf } from '../ui/ui-summary.ts'
import { filtered, handlerDemands, named, needsNothing, permission } from '../../needs.ts'
import { reregistrationNotes } from '../../../../../mesh/validation/reregistration-notes.ts'
import { ServiceNode } from '../../../../../wire/api/catalog.ts'

const stringMap = z.record(z.string(), z.string()).nullable().optional()

/** A Python client library sends this field when it registers and deregisters. It is ignored. */
const writeRequest = z.unknown().optional()

const Registration = z.object({
  node: z.string().default(''),
  address: z.string().optional(),
  id: z.string().optional(),
  datacenter: z.string().optional(),
  taggedAddresses: stringMap,
  nodeMeta: stringMap,
  locality: Locality.optional(),
  peerName: z.string().optional(),
  skipNodeUpdate: z.boolean().optional(),
  service: NodeService.partial().optional(),
  check: HealthCheck.partial().optional(),
  checks: z.array(HealthCheck.partial()).optional(),
  writeRequest,
})

const Deregistration = z.object({
  datacenter: z.string().optional(),
  node: z.string().default(''),
  serviceId: z.string().optional(),
  checkId: z.string().optional(),
  address: z.string().optional(),
  peerName: z.string().optional(),
  writeRequest,
})

const decodeTexts = { prefix: 'Request decode failed', namespaceHint: true } as const

async function register(call: Call) {
  refusePeer(call, 'only its own cluster registers a service')
  const { writeRequest: _ignored, ...request } = decodeBody(call.body, Registration, decodeTexts)
  checkDatacenter(request.datacenter ?? '', call.agent.config.datacenter, call.agent.tables)
  call.caller.demandAll(registerPermissions(request, call.unfiltered))
  const id = request.skipNodeUpdate ? request.id : nodeIdAfter(call.unfiltered, request.node, request.id)
  for (const check of [request.check ?? [], request.checks ?? []].flat()) demandCheckRoom(call, request.node, check)
  const stored = () => call.unfiltered.serviceOf(request.node, request.service?.id || (request.service?.service ?? ''))
  const before = stored()
  await call.agent.catalog.register({ ...request, id, service: request.service && admitted(call, request.node, request.service) })
  return json(true, noteHeader(reregistrationNotes(before, stored())))
}

async function deregister(call: Call) {
  const { node, serviceId, checkId, datacenter, peerName } = decodeBody(call.body, Deregistration, decodeTexts)
  if (peerName)
    throw new MeshError(
      'invalid',
      'cannot deregister requests with PeerName in them; imported data is removed with its export, or with the peering',
    )
  refusePeer(call, 'imported data is removed with its export')
  checkDatacenter(datacenter ?? '', call.agent.config.datacenter, call.agent.tables)
  if (!call.caller.may('node', 'write', node)) call.caller.demandAll(deregisterPermissions({ node, serviceId, checkId }, call.unfiltered))
  await call.agent.catalog.deregister({ node, serviceId: serviceId || undefined, checkId: checkId || undefined })
  return json(true)
}

async function nodes(call: Call) {
  const { tables } = call.agent
  const peer = call.query.get('peer')
  const imported = () => readTogether(reads => importedNodes(tables, peer, reads).map(view => view.node))
  const reading = await blockingRead(call, peer === '' ? () => tables.nodes() : imported)
  const wanted = call.query.all('node-meta')
  const found = (await applyFilter(call.query, Node, reading.value)).filter(node => hasNodeMeta(node.meta, wanted))
  const ordered = nearFirst(call, found, each => each.node)
  return json(new LazyList(ordered, encodeNode), readHeaders(call, reading))
}

async function services(call: Call) {
  const { tables } = call.agent
  const peer = call.query.get('peer')
  if (peer !== '') return importedServices(call, peer)
  const reading = await blockingRead(call, () => tables.services())
  const selects = call.query.get('filter') !== '' || call.query.has('node-meta')
  const all = selects
    ? await selected(call, (await mapInSlices(reading.value.keys(), name => tables.instances(name).value)).flat())
    : reading.value
  return json(Object.fromEntries(all), readHeaders(call, reading, { cacheable: true }))
}

async function importedServices(call: Call, peer: string) {
  const reading = await blockingRead(call, () => readTogether(reads => instancesOf(call.agent.tables, peer, reads)))
  return json(Object.fromEntries(await selected(call, reading.value)), readHeaders(call, reading, { cacheable: true }))
}

/** Names and tags of the instances that match the filter and the node metadata. */
async function selected(call: Call, instances: readonly CheckServiceNode[]): Promise<Map<string, string[]>> {
  const filter = call.query.get('filter')
  const selects = filter === '' ? () => true : compileFilter(filter, ServiceNode)
  const wanted = call.query.all('node-meta')
  const found = new Map<string, Set<string>>()
  await forEachInSlices(instances, each => {
    if (!hasNodeMeta(each.node.meta, wanted) || !selects(serviceNodeOf(each))) return
    const tags = found.get(each.service.service) ?? new Set()
    for (const tag of each.service.tags) tags.add(tag)
    found.set(each.service.service, tags)
  })
  return new Map([...found].map(([name, tags]) => [name, [...tags].sort()]))
}

function serviceList(read: (tables: ReadTables, name: string, peer: string) => Reading<CheckServiceNode[]>) {
  return async (call: Call) => {
    if (call.rest === '') throw badRequest('Missing service name')
    const reading = await blockingRead(call, () => read(call.agent.tables, call.rest, call.query.get('peer')))
    const tags = call.query.all('tag')
    const meta = call.query.all('node-meta')
    const found = await mapInSlices(reading.value, each =>
      hasTags(each.service.tags, tags) && hasNodeMeta(each.node.meta, meta) ? serviceNodeOf(each) : undefined,
    )
    const ordered = nearFirst(call, await applyFilter(call.query, ServiceNode, found), each => each.node)
    return json(new LazyList(ordered, encodeServiceNode), readHeaders(call, reading, { cacheable: true }))
  }
}

type OnNode = { node: Node; services: NodeService[] } | undefined

async function nodeReading(call: Call): Promise<Reading<OnNode>> {
  if (call.rest === '') throw badRequest('Missing node name')
  const { tables } = call.agent
  const peer = call.query.get('peer')
  const imported = () =>
    readTogether((reads): OnNode =>
      importedNodes(tables, peer, reads).find(view => view.node.node.toLowerCase() === call.rest.toLowerCase()),
    )
  const reading = await blockingRead<OnNode>(call, peer === '' ? () => tables.nodeServices(nodeNamed(tables, call.rest)) : imported)
  if (!reading.value) return reading
  return { ...reading, value: { node: reading.value.node, services: await applyFilter(call.query, NodeService, reading.value.services) } }
}

/** Resolves a node name, or a unique prefix of a node ID with at least two characters. */
function nodeNamed(tables: ReadTables, text: string): string {
  if (tables.node(text).value !== undefined || text.length < 2 || !/^[0-9a-f-]+$/i.test(text)) return text
  const matches = tables.nodes().value.filter(node => node.id.startsWith(text.toLowerCase()))
  return matches.length === 1 ? matches[0]!.node : text
}

async function node(call: Call) {
  const reading = await nodeReading(call)
  const found = reading.value && {
    Node: encodeNode(reading.value.node),
    Services: new LazyList(reading.value.services, encodeService, service => service.id),
  }
  return json(found ?? null, readHeaders(call, reading))
}

async function nodeServices(call: Call) {
  const reading = await nodeReading(call)
  const services = reading.value?.services ?? []
  if (!reading.value) return json({ Node: null, Services: null }, readHeaders(call, reading))
  const { node } = reading.value
  // As in Consul, `Services` is null for a node without services, and an empty list if all its services are hidden.
  const isEmpty = services.length === 0 && !call.unfiltered.nodeServices(node.node).value?.services.length
  return json({ Node: encodeNode(node), Services: isEmpty ? null : new LazyList(services, encodeService) }, readHeaders(call, reading))
}

async function servicesOfGateway(call: Call) {
  refusePeer(call, 'gateways are local to this cluster')
  if (call.rest === '') throw badRequest('Missing gateway name')
  const reading = await blockingRead(call, () => readTogether(reads => gatewayServices(call.unfiltered, call.rest, reads)))
  const readable = call.caller.only(reading.value, row => call.caller.may('service', 'read', row.service))
  return json(new LazyList(readable, encodeGatewayService), readHeaders(call, reading))
}

function datacenters(call: Call) {
  return json([call.agent.config.datacenter], call.read.cached ? cacheHeaders : {})
}

function virtualIps(): never {
  throw new MeshError('unsupported', 'manual virtual addresses are not supported; a service gets its own from 240.0.0.0/4')
}

export const catalogRoutes: Route[] = [
  route('PUT', '/v1/catalog/register', {
    scope: 'partition',
    needs: handlerDemands('node:write and service:write for what the request changes'),
    body: Registration,
    what: 'registers a node, with a service or checks',
    handler: register,
  }),
  route('PUT', '/v1/catalog/deregister', {
    scope: 'partition',
    needs: handlerDemands('node:write, or service:write for the service'),
    body: Deregistration,
    what: 'deregisters a node, or a service or check on it',
    handler: deregister,
  }),
  route('GET', '/v1/catalog/datacenters', {
    needs: needsNothing('the datacenter is part of every DNS name'),
    takes: ['cached'],
    what: 'lists datacenters: only this one; peers are not datacenters',
    handler: datacenters,
  }),
  route('GET', '/v1/catalog/nodes', {
    scope: 'partition',
    needs: filtered,
    takes: ['index', 'wait', 'filter', 'near', 'node-meta', 'peer'],
    what: 'lists nodes; ?peer= for those of a peer',
    handler: nodes,
  }),
  route('GET', '/v1/catalog/services', {
    scope: 'partition',
    needs: filtered,
    takes: ['index', 'wait', 'filter', 'node-meta', 'cached', 'peer'],
    what: 'lists the names and tags of services',
    handler: services,
  }),
  route('GET', '/v1/catalog/service/*', {
    scope: 'exports',
    needs: filtered,
    takes: ['index', 'wait', 'filter', 'near', 'node-meta', 'tag', 'cached', 'peer'],
    what: 'lists the instances of a service',
    handler: serviceList((tables, name, peer) => tables.instances(name, peer)),
  }),
  route('GET', '/v1/catalog/connect/*', {
    scope: 'exports',
    needs: filtered,
    takes: ['index', 'wait', 'filter', 'near', 'node-meta', 'tag', 'cached', 'peer'],
    what: 'lists the mesh endpoints of a service: its sidecars and native instances',
    handler: serviceList((tables, name, peer) => tables.connectInstances(name, peer)),
  }),
  route('GET', '/v1/catalog/node/*', {
    scope: 'partition',
    needs: filtered,
    takes: ['index', 'wait', 'filter', 'peer'],
    what: 'returns a node with its services by id',
    handler: node,
  }),
  route('GET', '/v1/catalog/node-services/*', {
    scope: 'partition',
    needs: filtered,
    takes: ['index', 'wait', 'filter', 'peer'],
    what: 'returns a node with its services as a list',
    handler: nodeServices,
  }),
  route('GET', '/v1/catalog/gateway-services/*', {
    scope: 'partition',
    needs: permission('service', 'read', named),
    takes: ['index', 'wait'],
    what: 'lists the services of an ingress or terminating gateway',
    handler: servicesOfGateway,
  }),
  route('PUT', '/v1/internal/service-virtual-ip', {
    scope: 'partition',
    needs: permission('mesh', 'write'),
    what: 'not supported: virtual addresses cannot be set manually',
    handler: virtualIps,
  }),
]
