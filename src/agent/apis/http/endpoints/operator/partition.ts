/** /v1/partition(s): the admin partitions of the cluster. A token without operator:read sees only those in which it has rights. */
import { MeshError } from '../../../../../lib/errors.ts'
import { encode } from '../../../../../lib/shape.ts'
import { Partition } from '../../../../../mesh/names/partition.ts'
import { missingPartition, type PartitionRecords } from '../../../../state/catalog/partition-records.ts'
import type { Reading } from '../../../../state/catalog/tables/tables.ts'
import { blockingRead } from '../../blocking.ts'
import { badRequest } from '../../errors.ts'
import { filtered, handlerDemands, permission } from '../../needs.ts'
import { mayEnter } from '../../partition-choice.ts'
import { empty, json, metaHeaders, noteHeader, type RawReply } from '../../reply.ts'
import { boolParam, decodeBody } from '../../request.ts'
import { type Call, type Route, route } from '../../route.ts'
import { foreignGrants } from '../../../../operations/diagnostics/orphaned-access.ts'
import { managementAuthorizer } from '../../../../../mesh/acl/authorizer.ts'
import { listed } from '../../../../../lib/text/listed.ts'
import { PartitionRequest } from '../../../../../wire/api/operator.ts'
const decoding = { prefix: 'Partition decoding failed' } as const

function recordsOf(call: Call): PartitionRecords {
  return call.agent.partitions.records
}

function seesAll({ caller }: Call): boolean {
  return caller.overlooks || caller.may('operator', 'read')
}

/** Lists the partitions that the caller may see. The index does not reveal changes of the hidden ones. */
function visible(call: Call): Reading<Partition[]> {
  const reading = recordsOf(call).list()
  if (seesAll(call)) return reading
  const value = reading.value.filter(({ name }) => mayEnter(call, name))
  return { ...reading, value, index: Math.max(1, ...value.map(each => each.modifyIndex)) }
}

async function list(call: Call) {
  const reading = await blockingRead(call, () => visible(call))
  return json(
    reading.value.map(each => encode(Partition, each)),
    metaHeaders(reading),
  )
}

async function read(call: Call) {
  const name = nameOf(call)
  const hasContents = call.query.has('contents')
  if (hasContents || !mayEnter(call, name)) call.caller.demand('operator', 'read')
  const { value, index } = recordsOf(call).read(name)
  if (!value) throw new MeshError('not-found', missingPartition(name))
  const wire = encode(Partition, value)
  if (!hasContents) return json(wire, metaHeaders({ index }))
  return json({ ...wire, Contents: await recordsOf(call).contents(name) }, metaHeaders({ index }))
}

async function create(call: Call) {
  const { name, description } = decodeBody(call.body, PartitionRequest, decoding)
  if (name === '') throw badRequest('Must specify a Name for the partition')
  return json(encode(Partition, await recordsOf(call).create(name, description)), noteHeader(inheritanceNotes(call, name)))
}

/** Warns of the access that other partitions give to this name. Their entries are not named, because the caller may not read them. */
function inheritanceNotes(call: Call, name: string): string[] {
  const granting = recordsOf(call)
    .list()
    .value.flatMap(other => {
      const tables = other.name !== name && call.unfiltered.partition(other.name)
      return tables && foreignGrants(tables, managementAuthorizer).some(each => !each.peer && each.partition === name) ? other.name : []
    })
  return granting.length === 0 ? [] : [`exports or intentions in ${listed(granting)} already give access to the partition ${name}`]
}

async function update(call: Call) {
  const { name, description } = decodeBody(call.body, PartitionRequest, decoding)
  if (name !== '' && name !== call.rest) throw badRequest('Partition Name in URL and payload do not match; a partition cannot be renamed')
  return json(encode(Partition, await recordsOf(call).update(nameOf(call), description)))
}

async function remove(call: Call): Promise<RawReply> {
  await recordsOf(call).delete(nameOf(call), boolParam(call.query, 'force'))
  return empty()
}

function nameOf({ rest }: Call): string {
  if (rest === '') throw badRequest('Missing partition name')
  return rest.toLowerCase()
}

const writes = permission('operator', 'write')

export const partitionRoutes: Route[] = [
  route('GET', '/v1/partitions', {
    scope: 'own',
    needs: filtered,
    takes: ['index', 'wait'],
    what: 'lists admin partitions',
    handler: list,
  }),
  route('PUT', '/v1/partition', { needs: writes, body: PartitionRequest, what: 'creates an admin partition', handler: create }),
  route('GET', '/v1/partition/*', {
    scope: 'own',
    needs: handlerDemands('operator:read, or any right in the partition'),
    takes: ['contents'],
    what: 'returns an admin partition; ?contents with counts of its contents',
    handler: read,
  }),
  route('PUT', '/v1/partition/*', {
    needs: writes,
    body: PartitionRequest,
    what: 'changes the description of a partition',
    handler: update,
  }),
  route('DELETE', '/v1/partition/*', {
    needs: writes,
    takes: ['force'],
    what: 'deletes an empty partition; ?force also deletes its contents',
    handler: remove,
  }),
]
