/**
 * /v1/connect/intentions: reads and writes single intentions. They are stored as sources of service-intentions entries, and written with
 * compare-and-set on the entry.
 */
import type { Permission } from '../../../../../mesh/acl/permission.ts'
import type { Caller } from '../../../../identity/acl/caller.ts'
import { randomUUID } from 'node:crypto'
import { shellWord } from '../../../../../lib/text/shell-word.ts'
import { MeshError } from '../../../../../lib/errors.ts'
import { encode } from '../../../../../lib/shape.ts'
import { isEmptyIntentions, type ServiceIntentions } from '../../../../../mesh/config/intention-entry.ts'
import { Intention, isConnectionAllowed, listIntentions, matchIntentions, withPartitions } from '../../../../../mesh/config/intention.ts'
import { isSameName, nameKey } from '../../../../../mesh/names/service-name.ts'
import { entriesFrom, entriesTo } from '../../../../state/catalog/entries/intention-entries.ts'
import { readTogether } from '../../../../state/catalog/tables/read-set.ts'
import { readHeaders } from '../../catalog-reads.ts'
import { blockingRead } from '../../blocking.ts'
import { badRequest } from '../../errors.ts'
import { applyFilter } from '../../filter.ts'
import { parseIntentionName, sourceOf, type IntentionName } from './intention-request.ts'
import { LazyList } from '../../json-text.ts'
import { json, noteHeader, metaHeaders } from '../../reply.ts'
import { decodeBody } from '../../request.ts'
import { type Call, type Route, route } from '../../route.ts'
import { requireConnect } from './connect.ts'
import { type Asked, filtered, handlerDemands, permission, permissions } from '../../needs.ts'
import { noNamespaces, defaultPartition, otherPartition } from '../../../../../mesh/names/partition-name.ts'
import { observedServices } from '../../../../state/catalog/observed-services.ts'
import { callingPartitions } from '../../../../state/catalog/partition-exports.ts'
import { droppedFieldNotes } from '../../../../../mesh/validation/dropped-fields.ts'
import { asWritten } from '../../../../../mesh/sharing/group-expansion.ts'
import { IntentionRequest } from '../../../../../wire/api/connect.ts'

const kind = 'service-intentions'
const decodeTexts = { prefix: 'Failed to decode request body' } as const

const encodeIntention = (call: Call, intention: Intention) => encode(Intention, withPartitions(intention, call.unfiltered.partitionName))

/** Reading needs intentions:read for the source or the destination. A source in another cluster or partition does not count. */
export function mayRead(caller: Caller, intention: Intention): boolean {
  const isLocal = !intention.sourcePeer && !intention.sourcePartition && !intention.sourceSamenessGroup
  return (isLocal && caller.may('intention', 'read', intention.sourceName)) || caller.may('intention', 'read', intention.destinationName)
}

/** Requires permission to read an intention that may not exist, so that only callers who could read it learn whether it exists. */
function demandRead(call: Call, intention: Intention): void {
  if (!mayRead(call.caller, intention)) call.caller.demand('intention', 'read', intention.destinationName)
}

async function list(call: Call) {
  requireConnect(call)
  const reading = await blockingRead(call, () => call.unfiltered.configEntries(kind), { kind: 'config' })
  const readable = call.caller.only(listIntentions(reading.value.map(asWritten)), each => mayRead(call.caller, each))
  const shown = readable.map(each => withPartitions(each, call.unfiltered.partitionName))
  return json(new LazyList(await applyFilter(call.query, Intention, shown), each => encode(Intention, each)), metaHeaders(reading))
}

function nameParam(call: Call, param: 'source' | 'destination', peerAllowed = false): IntentionName {
  const text = call.query.get(param)
  if (text === '') throw new MeshError('invalid', `required query parameter '${param}' not set`)
  const name = parseIntentionName(param, text, call.unfiltered.partitionName, peerAllowed)
  if (param === 'destination') refuseOtherDestination(call, name.partition)
  return param === 'source' && name.peer === '' && !hasPartition(text) ? { ...name, partition: partitionOfCaller(call) } : name
}

function hasPartition(name: string): boolean {
  return name.split('/').length === 3
}

/**
 * Returns the partition to assume for an intention's source that names none. If the destination names a partition, the request is served in
 * that partition, but the source stays in the partition that the client asked for.
 */
function partitionOfCaller(call: Call): string | undefined {
  const { query } = call
  const { partitionName } = call.unfiltered
  if (!hasPartition(query.get('destination'))) return undefined
  const asked = query.get('partition') || call.header('x-consul-partition')
  if (asked || partitionName === defaultPartition) return otherPartition(asked, partitionName)
  throw badRequest('the destination names its partition, and the source does not; write the source as PARTITION/default/NAME')
}

/** Refuses a destination outside the request's partition, because an intention is stored in the partition of its destination. */
function refuseOtherDestination({ unfiltered: { partitionName } }: Call, given: string | undefined): void {
  const other = otherPartition(given, partitionName)
  if (other === undefined) return
  throw badRequest(
    `the destination is in the partition ${JSON.stringify(other)}, but the request is for ${JSON.stringify(partitionName)}; send it to the partition of the destination`,
  )
}

function isSource(each: Sources[number], { name, partition }: IntentionName): boolean {
  return each.name === name && !each.peer && !each.samenessGroup && each.partition === partition
}

function exactGet(call: Call) {
  const source = nameParam(call, 'source', true)
  const destination = nameParam(call, 'destination')
  const { name: sourceName, peer: sourcePeer, partition: sourcePartition } = source
  demandRead(call, Intention.parse({ sourceName, sourcePeer, sourcePartition, destinationName: destination.name }))
  const found = listIntentions(entriesTo(call.unfiltered, destination.name).value.map(asWritten)).find(
    each =>
      !each.sourceSamenessGroup &&
      each.sourceName === sourceName &&
      (each.sourcePeer ?? '') === sourcePeer &&
      each.sourcePartition === sourcePartition &&
      isSameName(each.destinationName, destination.name),
  )
  if (!found) throw new MeshError('not-found', 'Intention not found')
  return json(encodeIntention(call, found))
}

type Sources = ServiceIntentions['sources']

/** Changes the sources of one destination, and returns warnings. `change` is called again if another write comes in between. */
function edit(call: Call, destination: string, change: (sources: Sources) => Sources | undefined): Promise<string[]> {
  return call.agent.configEntries.edit({ kind, name: destination }, async () => {
    const before = asWritten(call.unfiltered.configEntry(kind, destination).value)
    const sources = change(before?.sources ?? [])
    if (sources === undefined) return []
    const cas = before?.modifyIndex ?? 0
    const entry: ServiceIntentions = { ...(before ?? { kind, name: destination, createIndex: 0, modifyIndex: 0 }), sources }
    const done = isEmptyIntentions(entry)
      ? await call.agent.configEntries.delete(kind, destination, cas)
      : await call.agent.configEntries.write(entry, cas)
    return done ? droppedFieldNotes(before, entry) : undefined
  })
}

async function exactPut(call: Call) {
  const named = nameParam(call, 'source')
  const destination = nameParam(call, 'destination')
  const request = decodeBody(call.body, IntentionRequest, decodeTexts)
  refusePeerSource(request)
  refuseOtherDestination(call, request.destinationPartition)
  refusePeerSpelling(call, named.name, destination.name)
  const isNamed = hasPartition(call.query.get('source')) || !request.sourcePartition
  const source = isNamed ? named : { ...named, partition: otherPartition(request.sourcePartition, call.unfiltered.partitionName) }
  const notes = await edit(call, destination.name, sources => {
    const made = sourceOf(request, source.name, source.partition)
    const at = sources.findIndex(each => isSource(each, source))
    return at === -1 ? [...sources, made] : sources.with(at, { ...made, ...legacyOf(sources[at]!) })
  })
  const isMetaLost = Object.keys(request.meta ?? {}).length > 0
  if (isMetaLost) notes.push('Meta is not stored: write it into the service-intentions entry, as one for all sources')
  return json(true, noteHeader(notes))
}

/**
 * Refuses a source such as `web@east` if `east` is a peer. Consul's CLI sends it as the name of a local service, so a denial would leave
 * the peer's caller allowed.
 */
function refusePeerSpelling({ unfiltered }: Call, source: string, destination: string): void {
  const peer = source.split('@')[1]
  if (peer === undefined || !unfiltered.peering(peer.toLowerCase()).value) return
  const command = `isthmus intention create [--deny] --replace ${shellWord(source)} ${shellWord(destination)}`
  throw badRequest(
    `this route takes only local sources, and ${source} names a caller of the peer ${peer}; use a config entry, or: ${command}`,
  )
}

/** Only intentions with an id have metadata of their own. */
function metaOf({ meta }: IntentionRequest): Partial<Sources[number]> {
  return meta && Object.keys(meta).length > 0 ? { legacyMeta: meta } : {}
}

/** Keeps the id of an existing intention and updates its time of change. */
function legacyOf(source: Sources[number]): Partial<Sources[number]> {
  if (source.legacyId === undefined) return {}
  return { legacyId: source.legacyId, legacyCreateTime: source.legacyCreateTime, legacyUpdateTime: new Date().toISOString() }
}

async function exactDelete(call: Call) {
  const source = nameParam(call, 'source')
  const destination = nameParam(call, 'destination')
  const notes = await edit(call, destination.name, sources => {
    const kept = sources.filter(each => !isSource(each, source))
    return kept.length === sources.length ? undefined : kept
  })
  return json(true, noteHeader(notes))
}

async function match(call: Call) {
  const by = call.query.get('by')
  if (by === '') throw new MeshError('invalid', "required query parameter 'by' not set")
  if (by !== 'source' && by !== 'destination') throw new MeshError('invalid', "'by' parameter must be one of 'source' or 'destination'")
  const asked = call.query.all('name')
  if (asked.length === 0) throw new MeshError('invalid', "required query parameter 'name' not set")
  const names = asked.map(text => [text, parseIntentionName('name', text, call.unfiltered.partitionName)] as const)
  if (by === 'destination') for (const [, { partition }] of names) refuseOtherDestination(call, partition)
  const entriesOf = by === 'source' ? entriesFrom : entriesTo
  const read = () =>
    readTogether(reads =>
      names.map(([text, { name, partition }]) => {
        const found = matchIntentions(reads.read(entriesOf(call.unfiltered, name)), by, name, partition)
        const readable = partition === undefined ? found : call.caller.only(found, each => mayRead(call.caller, each))
        return [text, readable.map(each => encodeIntention(call, each))] as const
      }),
    )
  const reading = await blockingRead(call, read, { ignoreUnchanged: true })
  return json(Object.fromEntries(reading.value), readHeaders(call, reading, { cacheable: true }))
}

function check(call: Call) {
  const source = nameParam(call, 'source')
  const destination = nameParam(call, 'destination')
  const type = call.query.get('source-type') || 'consul'
  if (type !== 'consul') throw new MeshError('invalid', `unsupported SourceType: ${JSON.stringify(type)}`)
  const entries = entriesTo(call.unfiltered, destination.name).value
  const { partition } = source
  const { acl, ca, config } = call.agent
  if (partition === undefined) {
    const { namespaces, gateways } = observedServices(call.unfiltered)
    const isObserved = namespaces.has(nameKey(destination.name)) && !gateways.some(each => isSameName(each, source.name))
    return json({ Allowed: isConnectionAllowed(entries, source.name, destination.name, isObserved ? 'allow' : acl.defaultIntentionPolicy) })
  }
  const callers = callingPartitions(call.unfiltered, destination.name, { datacenter: config.datacenter, trustDomain: ca.trustDomain }).value
  return json({ Allowed: callers.includes(partition) && isConnectionAllowed(entries, source.name, destination.name, 'deny', partition) })
}

async function create(call: Call) {
  const request = decodeBody(call.body, IntentionRequest, decodeTexts)
  if (request.id) throw badRequest('ID must be empty when creating a new intention')
  refuseNamespaces(request)
  refusePeerSource(request)
  refuseOtherDestination(call, request.destinationPartition)
  const id = randomUUID()
  const now = new Date().toISOString()
  const name = required(request.sourceName, 'SourceName')
  const destination = required(request.destinationName, 'DestinationName')
  call.caller.demand('intention', 'write', destination)
  await edit(call, destination, sources => [
    ...sources,
    { ...sourceOf(request, name, request.sourcePartition), ...metaOf(request), legacyId: id, legacyCreateTime: now, legacyUpdateTime: now },
  ])
  return json({ ID: id })
}

function required(value: string | undefined, field: string): string {
  if (!value) throw new MeshError('invalid', `${field} must be set`)
  return value
}

/** Refuses namespaces other than `default`, as Consul's community edition does. */
function refuseNamespaces(request: IntentionRequest): void {
  for (const [field, value] of [
    ['SourceNS', request.sourceNs],
    ['DestinationNS', request.destinationNs],
  ] as const) {
    if (value && value !== 'default')
      throw badRequest(`Invalid ${field}(${value}): Namespaces is a Consul Enterprise feature${noNamespaces}`)
  }
}

function refusePeerSource(request: IntentionRequest): void {
  const field = request.sourcePeer ? 'SourcePeer' : request.sourceSamenessGroup && 'SourceSamenessGroup'
  if (field) throw new MeshError('invalid', `${field} field is not supported on this endpoint. Use config entries instead`)
}

/** The destination in the query; undefined if there is none. */
function destinationOf({ query }: Asked): string | undefined {
  return query.get('destination').split('/').at(-1) || undefined
}

function findById({ unfiltered, rest }: Pick<Asked, 'unfiltered' | 'rest'>): Intention | undefined {
  const id = rest.toLowerCase()
  const entries = unfiltered.configEntries(kind).value.filter(({ sources }) => sources.some(each => each.legacyId === id))
  return listIntentions(entries.map(asWritten)).find(each => each.id === id)
}

function destinationOfId(asked: Asked): string | undefined {
  return findById(asked)?.destinationName
}

function matched({ query, unfiltered }: Asked): Permission[] {
  // A source in another partition needs no permission here: the response is filtered by destination instead.
  const isOwn = (text: string) => parseIntentionName('name', text, unfiltered.partitionName).partition === undefined
  const names = query.all('name').filter(text => !hasPartition(text) || query.get('by') !== 'source' || isOwn(text))
  return names.map(text => ({ resource: 'intention', access: 'read', name: text.split('/').at(-1)! }))
}

function byId(call: Call): Intention | undefined {
  if (call.rest.length !== 36) throw badRequest('failed config entry lookup: index error: UUID must be 36 characters')
  return findById(call)
}

function getById(call: Call) {
  const found = byId(call)
  if (!found) throw new MeshError('not-found', 'Intention not found')
  demandRead(call, found)
  return json(encodeIntention(call, found))
}

async function putById(call: Call) {
  const found = byId(call)
  const request = decodeBody(call.body, IntentionRequest, decodeTexts)
  refuseNamespaces(request)
  refusePeerSource(request)
  if (!found?.id) throw new MeshError('invalid', `Cannot modify non-existent intention: '${call.rest}'`)
  const destination = request.destinationName || found.destinationName
  if (!isSameName(destination, found.destinationName)) throw new MeshError('invalid', 'Cannot modify DestinationName for an intention')
  refuseOtherDestination(call, request.destinationPartition)
  const { id } = found
  await edit(call, destination, sources =>
    sources.map(each =>
      each.legacyId === id
        ? {
            ...sourceOf(request, request.sourceName || each.name, request.sourcePartition || each.partition),
            ...metaOf(request),
            ...legacyOf(each),
          }
        : each,
    ),
  )
  return json({ ID: id })
}

async function deleteById(call: Call) {
  const found = byId(call)
  if (!found) throw new MeshError('invalid', `Cannot delete non-existent intention: '${call.rest}'`)
  const notes = await edit(call, found.destinationName, sources => sources.filter(each => each.legacyId !== found.id))
  return json(true, noteHeader(notes))
}

export const intentionRoutes: Route[] = [
  route('GET', '/v1/connect/intentions', {
    scope: 'partition',
    needs: filtered,
    takes: ['index', 'wait', 'filter'],
    what: 'lists intentions by precedence, highest first',
    handler: list,
  }),
  route('POST', '/v1/connect/intentions', {
    scope: 'partition',
    needs: handlerDemands('intentions:write for the destination'),
    body: IntentionRequest,
    what: 'creates an intention with an id (deprecated in Consul; its CLI uses it)',
    handler: create,
  }),
  route('GET', '/v1/connect/intentions/match', {
    scope: 'partition',
    needs: permissions(matched),
    takes: ['index', 'wait', 'by', 'name', 'cached'],
    what: 'lists the intentions that match a source or destination',
    handler: match,
  }),
  route('GET', '/v1/connect/intentions/check', {
    scope: 'partition',
    needs: permission('service', 'read', destinationOf),
    takes: ['source', 'destination', 'source-type'],
    what: 'checks whether a source may call a destination',
    handler: check,
  }),
  route('GET', '/v1/connect/intentions/exact', {
    scope: 'partition',
    needs: handlerDemands('intentions:read for the source or the destination'),
    takes: ['source', 'destination'],
    what: 'returns the intention for a source and destination',
    handler: exactGet,
  }),
  route('PUT', '/v1/connect/intentions/exact', {
    scope: 'partition',
    needs: permission('intention', 'write', destinationOf),
    takes: ['source', 'destination'],
    body: IntentionRequest,
    what: 'writes the intention for a source and destination',
    handler: exactPut,
  }),
  route('DELETE', '/v1/connect/intentions/exact', {
    scope: 'partition',
    needs: permission('intention', 'write', destinationOf),
    takes: ['source', 'destination'],
    what: 'deletes the intention for a source and destination',
    handler: exactDelete,
  }),
  route('GET', '/v1/connect/intentions/*', {
    scope: 'partition',
    needs: handlerDemands('intentions:read for the source or the destination'),
    what: 'returns an intention by id',
    handler: getById,
  }),
  route('PUT', '/v1/connect/intentions/*', {
    scope: 'partition',
    needs: permission('intention', 'write', destinationOfId),
    body: IntentionRequest,
    what: 'updates an intention by id',
    handler: putById,
  }),
  route('DELETE', '/v1/connect/intentions/*', {
    scope: 'partition',
    needs: permission('intention', 'write', destinationOfId),
    what: 'deletes an intention by id',
    handler: deleteById,
  }),
]
