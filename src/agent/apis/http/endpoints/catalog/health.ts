/**
 * /v1/health: instances with their nodes and checks. With ?peer= only those imported from this peer, and with ?sg= those of one member of
 * that sameness group.
 */
import { encode } from '../../../../../lib/shape.ts'
import { HealthCheck } from '../../../../../mesh/catalog/check.ts'
import { Freshness } from '../../../../../mesh/peering/freshness.ts'
import { CheckServiceNode } from '../../../../../mesh/catalog/service.ts'
import { sidecarSuffix } from '../../../../../mesh/names/service-name.ts'
import type { Reading } from '../../../../state/catalog/tables/tables.ts'
import type { ReadTables } from '../../../../state/catalog/tables/visible-tables.ts'
import { hasNodeMeta, hasTags, readHeaders } from '../../catalog-reads.ts'
import { nearFirst } from '../../asked-agent.ts'
import { blockingRead, waitParams } from '../../blocking.ts'
import { encodeInstances } from '../../encoding.ts'
import { badRequest } from '../../errors.ts'
import { applyFilter } from '../../filter.ts'
import { LazyList } from '../../json-text.ts'
import { json, metaHeaders } from '../../reply.ts'
import { readTogether } from '../../../../state/catalog/tables/read-set.ts'
import { boolParam, type Query } from '../../request.ts'
import { type Call, type Route, route } from '../../route.ts'
import { importedNodes } from '../ui/ui-summary.ts'
import { askedGroup, groupInstances, type MemberInstances, type ReadInstances } from './group-instances.ts'
import { type Asked, filtered, permission } from '../../needs.ts'

/** True if Consul would serve this request from its streaming backend, which adds no jitter and reports no leader. */
function isStreaming(call: Call): boolean {
  const { query } = call
  return (waitParams(call).index > 0 || call.read.cached) && !query.has('near') && !query.has('merge-central-config')
}

/** Builds a handler that lists instances. `setOf` returns the name under which a peer's instances of a service are imported. */
function instanceList(read: ReadInstances, setOf: (name: string) => string) {
  return async (call: Call) => {
    if (call.rest === '') throw badRequest('Missing service name')
    const select = selectorOf(call.query)
    const streaming = isStreaming(call)
    const group = askedGroup(call)
    const ofOnePlace = (peer: string) => {
      const reading = read(call.agent.tables, call.rest, peer)
      return { ...reading, value: [{ peer, instances: reading.value }] }
    }
    const reading = await blockingRead<MemberInstances[]>(
      call,
      () => (group === '' ? ofOnePlace(call.query.get('peer')) : groupInstances(call, group, read)),
      { jitter: !streaming },
    )
    const headers = metaHeaders(reading, {
      consistency: call.read.consistency,
      backend: streaming ? 'streaming' : 'blocking-query',
      cached: call.read.cached,
    })
    const { peer, partition = call.partition, instances } = await firstHealthy(reading.value, select)
    const found = nearFirst(call, instances, ({ node }) => node.node)
    if (!peer) return json(encodeInstances(found, undefined, partition), headers)
    // isthmus only: the age of the imported data. A blocking query does not wake when only the age changes.
    const freshness = encode(Freshness, call.agent.peerings.freshness(peer, setOf(call.rest)))
    return json(encodeInstances(found, { Freshness: freshness }, partition), headers)
  }
}

type Selector = (all: CheckServiceNode[]) => Promise<CheckServiceNode[]>

function selectorOf(query: Query): Selector {
  const [passing, tags, meta] = [boolParam(query, 'passing'), query.all('tag'), query.all('node-meta')]
  const isSelected = ({ node, service, checks }: CheckServiceNode) =>
    hasTags(service.tags, tags) && hasNodeMeta(node.meta, meta) && (!passing || checks.every(check => check.status === 'passing'))
  return all => applyFilter(query, CheckServiceNode, all.filter(isSelected))
}

/** Returns the selected instances of the first place where one of them is not critical, or else of the first place that has any. */
async function firstHealthy(places: readonly MemberInstances[], select: Selector): Promise<MemberInstances> {
  let failing: MemberInstances | undefined
  for (const place of places) {
    const instances = await select(place.instances)
    if (instances.some(({ checks }) => checks.every(check => check.status !== 'critical'))) return { ...place, instances }
    if (instances.length > 0) failing ??= { ...place, instances }
  }
  return failing ?? { instances: [] }
}

/** Checks of this cluster, or with ?peer= the imported ones that `select` accepts. */
function checkList(
  missing: string,
  read: (tables: ReadTables, name: string) => Reading<HealthCheck[]>,
  select: (check: HealthCheck, name: string) => boolean,
) {
  return async (call: Call) => {
    if (call.rest === '') throw badRequest(missing)
    const { tables } = call.agent
    const peer = call.query.get('peer')
    const imported = () => readTogether(reads => importedNodes(tables, peer, reads).flatMap(view => view.checks))
    const reading = await blockingRead(call, peer === '' ? () => read(tables, call.rest) : imported)
    const meta = call.query.all('node-meta')
    const found = peer === '' ? reading.value : reading.value.filter(check => select(check, call.rest))
    const selected = meta.length === 0 ? found : found.filter(check => hasNodeMeta(tables.node(check.node).value?.meta, meta))
    return json(
      new LazyList(await applyFilter(call.query, HealthCheck, selected), check => encode(HealthCheck, check)),
      readHeaders(call, reading),
    )
  }
}

/**
 * Returns the service for which the request needs `service:read`. Filtering the results would not check that permission, because sidecars
 * have names of their own. Returns undefined with `?peer=`, where the results are filtered instead.
 */
function ownService({ query, rest }: Asked): string | undefined {
  return query.get('peer') === '' ? rest || undefined : undefined
}

/** Names are compared without regard to case. */
function isSame(a: string, b: string): boolean {
  return a.toLowerCase() === b.toLowerCase()
}

/** Instances of the ingress gateways that expose a service. Always empty for a peer, because gateways are not exported. */
const ingressList = instanceList(
  (tables, name, peer) => (peer === '' ? tables.ingressInstances(name) : readTogether(() => [])),
  name => name,
)

function ingress(call: Call) {
  if (askedGroup(call) !== '') throw badRequest('ingress gateways are not exported, so ?sg= does not apply to them; leave it out')
  return ingressList(call)
}

export const healthRoutes: Route[] = [
  route('GET', '/v1/health/service/*', {
    scope: 'exports',
    needs: filtered,
    takes: ['index', 'wait', 'peer', 'sg', 'tag', 'passing', 'near', 'node-meta', 'filter', 'cached'],
    what: 'lists instances of a service with their checks; ?peer= or ?sg= for those of a peer or a group',
    handler: instanceList(
      (tables, name, peer) => tables.instances(name, peer),
      name => name,
    ),
  }),
  route('GET', '/v1/health/connect/*', {
    scope: 'exports',
    needs: permission('service', 'read', ownService),
    takes: ['index', 'wait', 'peer', 'sg', 'tag', 'passing', 'near', 'node-meta', 'filter', 'cached'],
    what: 'lists the mesh endpoints of a service with their checks; ?peer= for the gateways of a peer',
    handler: instanceList(
      (tables, name, peer) => tables.connectInstances(name, peer),
      name => `${name}${sidecarSuffix}`,
    ),
  }),
  route('GET', '/v1/health/ingress/*', {
    scope: 'partition',
    needs: permission('service', 'read', ownService),
    takes: ['index', 'wait', 'passing', 'near', 'node-meta', 'filter', 'cached'],
    what: 'lists registered ingress gateways that expose a service',
    handler: ingress,
  }),
  route('GET', '/v1/health/node/*', {
    scope: 'partition',
    needs: filtered,
    takes: ['index', 'wait', 'filter', 'peer'],
    what: 'lists the checks of a node',
    handler: checkList(
      'Missing node name',
      (tables, name) => tables.checksOfNode(name),
      (check, name) => isSame(check.node, name),
    ),
  }),
  route('GET', '/v1/health/checks/*', {
    scope: 'partition',
    needs: filtered,
    takes: ['index', 'wait', 'filter', 'node-meta', 'near', 'peer'],
    what: 'lists the checks of a service',
    handler: checkList(
      'Missing service name',
      (tables, name) => tables.checksOfService(name),
      (check, name) => isSame(check.serviceName, name),
    ),
  }),
  route('GET', '/v1/health/state/*', {
    scope: 'partition',
    needs: filtered,
    takes: ['index', 'wait', 'filter', 'node-meta', 'near', 'peer'],
    what: 'lists checks with a status; any for all',
    handler: checkList(
      'Missing check state',
      (tables, state) => tables.checksInState(state),
      (check, state) => state === 'any' || check.status === state,
    ),
  }),
]
