/** /v1/health: instances with their nodes and checks. With ?peer= only those imported from this peer. */
import { encode } from '../../../../lib/shape.ts'
import { HealthCheck } from '../../../../mesh/catalog/check.ts'
import { Freshness } from '../../../../mesh/peering/freshness.ts'
import { CheckServiceNode } from '../../../../mesh/catalog/service.ts'
import { sidecarSuffix } from '../../../../mesh/names/service-name.ts'
import type { Reading } from '../../../catalog/tables/tables.ts'
import type { ReadTables } from '../../../catalog/tables/visible-tables.ts'
import { hasNodeMeta, hasTags, readHeaders } from '../../catalog-reads.ts'
import { nearFirst } from '../../asked-agent.ts'
import { blockingRead, waitParams } from '../../blocking.ts'
import { encodeInstances } from '../../encoding.ts'
import { badRequest } from '../../errors.ts'
import { applyFilter } from '../../filter.ts'
import { LazyList } from '../../json-text.ts'
import { json, metaHeaders, type Reply } from '../../reply.ts'
import { readTogether } from '../../../catalog/tables/read-set.ts'
import { parseBool, type Query } from '../../request.ts'
import type { Call, Route } from '../../route.ts'
import { importedNodes } from '../ui/ui-summary.ts'
import { type Asked, filtered, permission } from '../../needs.ts'

function onlyPassing(query: Query): boolean {
  if (!query.has('passing')) return false
  const text = query.get('passing')
  const value = text === '' ? true : parseBool(text)
  if (value === undefined) throw badRequest('Invalid value for ?passing')
  return value
}

/** True if Consul would serve this request from its streaming backend, which adds no jitter and reports no leader. */
function isStreaming(call: Call): boolean {
  const { query } = call
  return (waitParams(call).index > 0 || call.read.cached) && !query.has('near') && !query.has('merge-central-config')
}

/** Builds a handler that lists instances. `setOf` returns the name under which a peer's instances of a service are imported. */
function instanceList(
  read: (tables: ReadTables, name: string, peer: string) => Reading<CheckServiceNode[]>,
  setOf: (name: string) => string,
): (call: Call) => Promise<Reply> {
  return async call => {
    if (call.rest === '') throw badRequest('Missing service name')
    const passing = onlyPassing(call.query)
    const streaming = isStreaming(call)
    const peer = call.query.get('peer')
    const reading = await blockingRead(call, () => read(call.agent.tables, call.rest, peer), { jitter: !streaming })
    const tags = call.query.all('tag')
    const meta = call.query.all('node-meta')
    const selected = reading.value.filter(
      each =>
        hasTags(each.service.tags, tags) &&
        hasNodeMeta(each.node.meta, meta) &&
        (!passing || each.checks.every(check => check.status === 'passing')),
    )
    const headers = metaHeaders(reading, {
      consistency: call.read.consistency,
      backend: streaming ? 'streaming' : 'blocking-query',
      cached: call.read.cached,
    })
    const found = nearFirst(call, await applyFilter(call.query, CheckServiceNode, selected), ({ node }) => node.node)
    if (peer === '') return json(encodeInstances(found, undefined, call.partition), headers)
    // isthmus only: the age of the imported data. A blocking query does not wake when only the age changes.
    const freshness = encode(Freshness, call.agent.peerings.freshness(peer, setOf(call.rest)))
    return json(encodeInstances(found, { Freshness: freshness }, call.partition), headers)
  }
}

/** Checks of this cluster, or with ?peer= the imported ones that `select` accepts. */
function checkList(
  missing: string,
  read: (tables: ReadTables, name: string) => Reading<HealthCheck[]>,
  select: (check: HealthCheck, name: string) => boolean,
): (call: Call) => Promise<Reply> {
  return async call => {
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
const ingress = instanceList(
  (tables, name, peer) => (peer === '' ? tables.ingressInstances(name) : readTogether(() => [])),
  name => name,
)

export const healthRoutes: Route[] = [
  {
    method: 'GET',
    path: '/v1/health/service/*',
    needs: filtered,
    takes: ['index', 'wait', 'peer', 'tag', 'passing', 'near', 'node-meta', 'filter', 'cached'],
    what: 'lists instances of a service with their checks; ?peer= for imported ones',
    handler: instanceList(
      (tables, name, peer) => tables.instances(name, peer),
      name => name,
    ),
  },
  {
    method: 'GET',
    path: '/v1/health/connect/*',
    needs: permission('service', 'read', ownService),
    takes: ['index', 'wait', 'peer', 'tag', 'passing', 'near', 'node-meta', 'filter', 'cached'],
    what: 'lists the mesh endpoints of a service with their checks; ?peer= for the gateways of a peer',
    handler: instanceList(
      (tables, name, peer) => tables.connectInstances(name, peer),
      name => `${name}${sidecarSuffix}`,
    ),
  },
  {
    method: 'GET',
    path: '/v1/health/ingress/*',
    needs: permission('service', 'read', ownService),
    takes: ['index', 'wait', 'passing', 'near', 'node-meta', 'filter', 'cached'],
    what: 'lists registered ingress gateways that expose a service',
    handler: ingress,
  },
  {
    method: 'GET',
    path: '/v1/health/node/*',
    needs: filtered,
    takes: ['index', 'wait', 'filter', 'peer'],
    what: 'lists the checks of a node',
    handler: checkList(
      'Missing node name',
      (tables, name) => tables.checksOfNode(name),
      (check, name) => isSame(check.node, name),
    ),
  },
  {
    method: 'GET',
    path: '/v1/health/checks/*',
    needs: filtered,
    takes: ['index', 'wait', 'filter', 'node-meta', 'near', 'peer'],
    what: 'lists the checks of a service',
    handler: checkList(
      'Missing service name',
      (tables, name) => tables.checksOfService(name),
      (check, name) => isSame(check.serviceName, name),
    ),
  },
  {
    method: 'GET',
    path: '/v1/health/state/*',
    needs: filtered,
    takes: ['index', 'wait', 'filter', 'node-meta', 'near', 'peer'],
    what: 'lists checks with a status; any for all',
    handler: checkList(
      'Missing check state',
      (tables, state) => tables.checksInState(state),
      (check, state) => state === 'any' || check.status === state,
    ),
  },
]
