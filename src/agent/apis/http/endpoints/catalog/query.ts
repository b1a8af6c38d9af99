/** /v1/query: stores and executes prepared queries. Only callers who may read the secrets of all tokens get the token of a query. */
import type { Authorizer } from '../../../../../mesh/acl/authorizer.ts'
import type { Permission } from '../../../../../mesh/acl/permission.ts'
import { mayReadInstance } from '../../../../state/catalog/tables/visible-tables.ts'
import type { Caller } from '../../../../identity/acl/caller.ts'
import { MeshError } from '../../../../../lib/errors.ts'
import { encode } from '../../../../../lib/shape.ts'
import { PreparedQuery } from '../../../../../mesh/catalog/prepared-query.ts'
import type { CheckServiceNode } from '../../../../../mesh/catalog/service.ts'
import { selectNodeAddress, selectServiceAddress, selectServicePort } from '../../../../../mesh/catalog/tagged-addresses.ts'
import { badId } from '../../../../state/catalog/queries.ts'
import { readHeaders } from '../../catalog-reads.ts'
import { nearNode } from '../../asked-agent.ts'
import { blockingRead } from '../../blocking.ts'
import { encodeInstance } from '../../encoding.ts'
import { LazyList } from '../../json-text.ts'
import { empty, failedMeta, json, text, type RawReply } from '../../reply.ts'
import { decodeBody, parseBool } from '../../request.ts'
import { type Call, type Route, route } from '../../route.ts'
import { queryMeta, tagless } from '../kv/txn.ts'
import { type Asked, filtered, handlerDemands, permission, permissions } from '../../needs.ts'

const hidden = '<hidden>'
const decodeTexts = { prefix: 'Request decode failed' } as const

/**
 * Encodes a query, hiding its token from callers without `acl:write`. While ACLs are off the token is always hidden, because every caller
 * then has that permission and the token may matter again later.
 */
function encodeQuery({ agent, caller }: Call, query: PreparedQuery) {
  const isShown = query.token === '' || (agent.resolver.mode !== 'off' && caller.may('acl', 'write'))
  return encode(PreparedQuery, isShown ? query : { ...query, token: hidden })
}

/** ACL rules match names. A query without a name can be read by anyone with its id, but is only listed for callers with acl:write. */
function mayReadQuery(caller: Caller, query: PreparedQuery): boolean {
  return (isNamed(query) && caller.may('query', 'read', query.name)) || caller.may('acl', 'write')
}

function isNamed({ name, template }: PreparedQuery): boolean {
  return name !== '' || template.type !== ''
}

function storedName({ unfiltered, params }: Asked): string | undefined {
  const query = unfiltered.preparedQuery(params['id'] ?? '').value
  return query && isNamed(query) ? query.name : undefined
}

function queryRead(asked: Asked, caller: Caller): Permission[] {
  const name = storedName(asked)
  return name === undefined || caller.may('acl', 'write') ? [] : [{ resource: 'query', access: 'read', name }]
}

function demandWrite({ caller }: Call, query: PreparedQuery): void {
  if (isNamed(query)) caller.demand('query', 'write', query.name)
}

function notFound(): RawReply {
  return text('Query not found', 404, failedMeta)
}

async function list(call: Call) {
  const reading = await blockingRead(call, () => call.unfiltered.preparedQueries())
  // Leaving out queries without a name does not count as filtered by ACLs.
  const listed = reading.value.filter(each => isNamed(each) || call.caller.may('acl', 'write'))
  const readable = call.caller.only(listed, each => mayReadQuery(call.caller, each))
  return json(new LazyList(readable, each => encodeQuery(call, each)), readHeaders(call, reading))
}

async function create(call: Call) {
  const query = decodeBody(call.body, PreparedQuery, decodeTexts)
  if (query.id !== '') throw new MeshError('invalid', 'ID must be empty when creating a new prepared query')
  demandWrite(call, query)
  return json({ ID: await call.agent.queries.create(withoutHidden(query)) })
}

/** Refuses the placeholder that replaces the token in responses. */
function withoutHidden(query: PreparedQuery): PreparedQuery {
  if (query.token !== hidden) return query
  throw new MeshError(
    'invalid',
    `Invalid prepared query: Bad Token '${hidden}', it looks like a query definition with a redacted token was submitted`,
  )
}

function idOf(call: Call): string {
  return call.params['id'] ?? ''
}

async function read(call: Call) {
  const id = idOf(call)
  if (id.length !== 36) throw badId()
  const reading = await blockingRead(call, () => call.unfiltered.preparedQuery(id))
  return reading.value ? json([encodeQuery(call, reading.value)], readHeaders(call, reading)) : notFound()
}

async function update(call: Call): Promise<RawReply> {
  const query = decodeBody(call.body, PreparedQuery, decodeTexts)
  demandWrite(call, query)
  await call.agent.queries.update({ ...withoutHidden(query), id: idOf(call) })
  return empty()
}

async function remove(call: Call): Promise<RawReply> {
  await call.agent.queries.delete(idOf(call))
  return empty()
}

function limitOf(call: Call): number {
  const limit = call.query.get('limit')
  if (limit === '') return 0
  if (!/^[+-]?\d{1,9}$/.test(limit))
    throw new MeshError('invalid', `Bad limit: strconv.Atoi: parsing ${JSON.stringify(limit)}: invalid syntax`)
  return Math.max(0, Number(limit))
}

function connectOf(call: Call): true | undefined {
  const given = call.query.get('connect')
  if (given === '') return undefined
  const connect = parseBool(given)
  if (connect === undefined) {
    throw new MeshError('invalid', `Error parsing 'connect' value: strconv.ParseBool: parsing ${JSON.stringify(given)}: invalid syntax`)
  }
  return connect || undefined
}

function execute(call: Call) {
  const limit = limitOf(call)
  const connect = connectOf(call)
  const { queries } = call.agent
  const query = queries.resolve(idOf(call))
  if (!query) return notFound()
  const { caller } = call
  const authorizer = query.token === '' ? caller.authorizer : authorizerOf(call, query.token)
  const visible = (nodes: CheckServiceNode[]) => caller.only(nodes, each => mayReadInstance(authorizer, each))
  const near = nearNode(call, call.query.get('near') || query.service.near)
  const found = queries.execute(query, { limit, connect, visible, near, isSilent: peer => call.agent.peerings.isSilent(peer) })
  const nodes = call.translateWanAddrs && found.peerName !== '' ? found.nodes.map(withWanAddresses) : found.nodes
  return json(
    {
      Service: query.service.service,
      Nodes: new LazyList(nodes, each => encodeNode(each, found.partition)),
      DNS: { TTL: query.dns.ttl },
      Datacenter: found.datacenter,
      PeerName: found.peerName,
      ...(found.partition && { Partition: found.partition }),
      Failovers: found.failovers,
      ...queryMeta(call.read.consistency, 1, caller.isToldOfHidden),
    },
    readHeaders(call, { index: 1 }, { cacheable: true }),
  )
}

function withWanAddresses({ node, service, ...rest }: CheckServiceNode): CheckServiceNode {
  const choice = { wan: true }
  return {
    ...rest,
    node: { ...node, address: selectNodeAddress(node, choice) },
    service: { ...service, address: selectServiceAddress(service, choice), port: selectServicePort(service, choice) },
  }
}

/** A query with a stored token returns what that token may read, not what the caller may. */
function authorizerOf({ agent }: Call, secretId: string): Authorizer {
  const resolved = agent.resolver.resolve(secretId)
  if (resolved instanceof MeshError) throw resolved
  return resolved.authorizer
}

/** Encodes an instance. `partition` is set if the instance is in another partition. */
function encodeNode(instance: CheckServiceNode, partition: string | undefined): unknown {
  const wire = encodeInstance(instance)
  const placed = (record: unknown) => (partition ? { ...(record as object), Partition: partition } : record)
  const checks = wire.Checks.map(check => placed(tagless(check, 'ServiceTags')))
  return { ...wire, Node: placed(wire.Node), Service: placed(tagless(wire.Service, 'Tags')), Checks: checks }
}

function explain(call: Call) {
  const query = call.agent.queries.resolve(idOf(call))
  if (!query) return notFound()
  if (!mayReadQuery(call.caller, query)) {
    if (isNamed(query)) call.caller.demand('query', 'read', query.name)
    else call.caller.demand('acl', 'write')
  }
  return json({ Query: encodeQuery(call, query), ...queryMeta(call.read.consistency) }, readHeaders(call, { index: 1 }))
}

export const queryRoutes: Route[] = [
  route('GET', '/v1/query', {
    scope: 'partition',
    needs: filtered,
    takes: ['index', 'wait'],
    what: 'lists prepared queries',
    handler: list,
  }),
  route('POST', '/v1/query', {
    scope: 'partition',
    needs: handlerDemands('query:write for the name'),
    body: PreparedQuery,
    what: 'creates a prepared query',
    handler: create,
  }),
  route('GET', '/v1/query/:id', {
    scope: 'partition',
    needs: permissions(queryRead),
    takes: ['index', 'wait'],
    what: 'returns a prepared query, in a list',
    handler: read,
    ownOptions: true,
  }),
  route('PUT', '/v1/query/:id', {
    scope: 'partition',
    needs: permission('query', 'write', storedName),
    body: PreparedQuery,
    what: 'updates a prepared query',
    handler: update,
    ownOptions: true,
  }),
  route('DELETE', '/v1/query/:id', {
    scope: 'partition',
    needs: permission('query', 'write', storedName),
    what: 'deletes a prepared query',
    handler: remove,
    ownOptions: true,
  }),
  route('GET', '/v1/query/:id/execute', {
    scope: 'partition',
    needs: filtered,
    takes: ['limit', 'near', 'connect', 'cached'],
    what: 'executes a prepared query: returns instances from here, or from the first failover target with any',
    handler: execute,
    ownOptions: true,
  }),
  route('GET', '/v1/query/:id/explain', {
    scope: 'partition',
    needs: handlerDemands('query:read for the name'),
    what: 'returns the query that a name or template resolves to',
    handler: explain,
    ownOptions: true,
  }),
]
