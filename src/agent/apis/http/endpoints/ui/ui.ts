/** /v1/internal/ui: data for a UI. `?peer=` selects one peer; without it, this cluster and all peers are included. */
import { mayRead } from '../connect/intentions.ts'
import { blockingRead } from '../../blocking.ts'
import { MeshError } from '../../../../../lib/errors.ts'
import { encode } from '../../../../../lib/shape.ts'
import { Intention, listIntentions } from '../../../../../mesh/config/intention.ts'
import { exportable, exportedNames } from '../../../../mesh/peering/exported-names.ts'
import { badRequest } from '../../errors.ts'
import { applyFilter } from '../../filter.ts'
import { addressesOf, gatewayServices } from '../catalog/gateway-services.ts'
import { readTogether } from '../../../../state/catalog/tables/read-set.ts'
import { LazyList } from '../../json-text.ts'
import { empty, json, metaHeaders } from '../../reply.ts'
import { refusePeer } from '../../request.ts'
import { type Call, type Route, route } from '../../route.ts'
import {
  emptySummary,
  encodeNodeView,
  encodeSummary,
  importedNodes,
  instancesOf,
  ownNodes,
  peersOf,
  summarise,
  summaryOf,
} from './ui-summary.ts'
import { overview, topology } from './ui-topology.ts'
import { viewRoutes } from './views.ts'
import { CheckServiceNode } from '../../../../../mesh/catalog/service.ts'
import { filtered, named, needsNothing, permission } from '../../needs.ts'

async function services(call: Call) {
  const { tables } = call.agent
  const peer = call.query.get('peer')
  const reading = await blockingRead(call, () =>
    readTogether(reads => {
      const peers = peer === '' ? ['', ...peersOf(call.unfiltered, reads)] : [peer]
      return peers.flatMap(each => instancesOf(tables, each, reads))
    }),
  )
  const selected = await applyFilter(call.query, CheckServiceNode, reading.value)
  return json(new LazyList(await summarise(selected), each => encodeSummary(each, 'listing')), metaHeaders(reading))
}

async function nodes(call: Call) {
  const { tables } = call.agent
  const peer = call.query.get('peer')
  const reading = await blockingRead(call, () =>
    readTogether(reads => {
      const peers = peer === '' ? peersOf(call.unfiltered, reads) : [peer]
      const imported = peers.flatMap(each => importedNodes(tables, each, reads))
      return peer === '' ? [...ownNodes(tables, reads), ...imported] : imported
    }),
  )
  return json(new LazyList(reading.value, encodeNodeView), metaHeaders(reading))
}

async function node(call: Call) {
  if (call.rest === '') throw badRequest('Missing node name')
  const { tables } = call.agent
  const peer = call.query.get('peer')
  const name = call.rest.toLowerCase()
  const reading = await blockingRead(call, () =>
    readTogether(reads => {
      const views = peer === '' ? ownNodes(tables, reads, name) : importedNodes(tables, peer, reads)
      return views.find(each => each.node.node.toLowerCase() === name)
    }),
  )
  return reading.value ? json(encodeNodeView(reading.value), metaHeaders(reading)) : empty({}, 404)
}

async function exportedServices(call: Call) {
  const { config } = call.agent
  const tables = call.unfiltered
  const peer = call.query.get('peer')
  if (peer === '') throw badRequest('Missing peer name')
  const reading = await blockingRead(call, () =>
    readTogether(reads =>
      exportedNames(
        tables,
        peer,
        each => reads.read(each),
        name => exportable(name, reads.read(tables.instances(name))).length > 0,
      ),
    ),
  )
  // A token with `mesh:write` controls the exports, so it may see all of them.
  const isOperator = call.caller.may('mesh', 'write')
  const readable = call.caller.only(reading.value, name => isOperator || call.caller.may('service', 'read', name))
  return json(
    new LazyList(readable, name => encodeSummary({ ...emptySummary(name), datacenter: config.datacenter }, 'listing')),
    metaHeaders(reading),
  )
}

async function catalogOverview(call: Call) {
  refusePeer(call, 'the overview covers only this cluster')
  return json(await overview(call.unfiltered))
}

async function serviceTopology(call: Call) {
  refusePeer(call, 'the topology covers only this cluster')
  if (call.rest === '') throw badRequest('Missing service name')
  if (!call.query.has('kind')) throw badRequest('Missing service kind')
  const kind = call.query.get('kind')
  if (kind !== '' && kind !== 'ingress-gateway') throw badRequest(`Unsupported service kind ${JSON.stringify(kind)}`)
  const { tables, config, acl } = call.agent
  const context = {
    tables,
    unfiltered: call.unfiltered,
    sees: (name: string) => call.caller.only([name], each => call.caller.may('service', 'read', each)).length > 0,
    datacenter: config.datacenter,
    partition: call.unfiltered.partitionName,
    defaultAllow: acl.defaultIntentionPolicy === 'allow',
  }
  const reading = await blockingRead(call, () => readTogether(reads => topology(call.rest, context, reads)))
  return json({ ...reading.value, FilteredByACLs: call.caller.isToldOfHidden }, metaHeaders(reading))
}

/** Whether the caller may read a service and one of its nodes. A service whose nodes are all hidden would look as if it had no instances. */
function maySeeSummary({ caller, unfiltered }: Call, service: string): boolean {
  const nodes = unfiltered.instances(service).value.map(each => each.node.node)
  return caller.may('service', 'read', service) && (nodes.length === 0 || nodes.some(each => caller.may('node', 'read', each)))
}

async function gatewayServicesNodes(call: Call) {
  refusePeer(call, 'gateways are local to this cluster')
  if (call.rest === '') throw badRequest('Missing gateway name')
  const { tables, config } = call.agent
  const reading = await blockingRead(call, () =>
    readTogether(reads => {
      // One summary for each service, with its addresses on all listeners.
      const addresses = new Map<string, string[]>()
      for (const row of call.caller.only(gatewayServices(call.unfiltered, call.rest, reads), each => maySeeSummary(call, each.service)))
        addresses.set(row.service, [...(addresses.get(row.service) ?? []), ...addressesOf(row, config.datacenter, config.domain)])
      return [...addresses].map(([service, all]) => ({ ...summaryOf(service, tables, reads), addresses: all.sort() }))
    }),
  )
  return json(new LazyList(reading.value, each => encodeSummary(each, 'plain')), metaHeaders(reading))
}

async function gatewayIntentions(call: Call) {
  refusePeer(call, 'gateways are local to this cluster')
  if (call.rest === '') throw badRequest('Missing gateway name')
  const reading = await blockingRead(call, () =>
    readTogether(reads => {
      const names = new Set(gatewayServices(call.unfiltered, call.rest, reads).map(row => row.service))
      return listIntentions(reads.read(call.unfiltered.enforcedIntentions())).filter(each => names.has(each.destinationName))
    }),
  )
  return json(
    call.caller.only(reading.value, each => mayRead(call.caller, each)).map(each => encode(Intention, each)),
    metaHeaders(reading),
  )
}

/** Refuses the metrics proxy of Consul's UI. The isthmus UI uses the traffic reports of the proxies instead. */
function metricsProxy(): never {
  throw new MeshError('not-found', 'UI is not enabled')
}

export const uiRoutes: Route[] = [
  route('GET', '/v1/internal/ui/services', {
    scope: 'partition',
    needs: filtered,
    takes: ['index', 'wait', 'peer', 'filter'],
    what: 'lists services with their health, including imported ones; ?peer=',
    handler: services,
  }),
  route('GET', '/v1/internal/ui/nodes', {
    scope: 'partition',
    needs: filtered,
    takes: ['index', 'wait', 'peer'],
    what: 'lists nodes with their services and checks, including imported ones; ?peer=',
    handler: nodes,
  }),
  route('GET', '/v1/internal/ui/node/*', {
    scope: 'partition',
    needs: filtered,
    takes: ['index', 'wait', 'peer'],
    what: 'returns a node with its services and checks; ?peer= for an imported one',
    handler: node,
  }),
  route('GET', '/v1/internal/ui/exported-services', {
    scope: 'partition',
    needs: filtered,
    takes: ['index', 'wait', 'peer'],
    what: 'lists the services exported to ?peer=',
    handler: exportedServices,
  }),
  route('GET', '/v1/internal/ui/catalog-overview', {
    scope: 'partition',
    needs: permission('operator', 'read'),
    what: 'counts nodes, services and checks by status',
    handler: catalogOverview,
  }),
  route('GET', '/v1/internal/ui/service-topology/*', {
    scope: 'partition',
    needs: permission('service', 'read', named),
    takes: ['index', 'wait', 'kind'],
    what: 'lists the upstreams and downstreams of a service',
    handler: serviceTopology,
  }),
  route('GET', '/v1/internal/ui/gateway-services-nodes/*', {
    scope: 'partition',
    needs: permission('service', 'read', named),
    takes: ['index', 'wait'],
    what: 'lists the services of an ingress or terminating gateway with their health',
    handler: gatewayServicesNodes,
  }),
  route('GET', '/v1/internal/ui/gateway-intentions/*', {
    scope: 'partition',
    needs: permission('service', 'read', named),
    takes: ['index', 'wait'],
    what: 'lists the intentions for the services of a gateway',
    handler: gatewayIntentions,
  }),
  route('GET', '/v1/internal/ui/metrics-proxy/*', {
    needs: needsNothing('the endpoint is not served'),
    what: 'always refused: the web UI needs no metrics provider',
    handler: metricsProxy,
  }),
  ...viewRoutes,
]
