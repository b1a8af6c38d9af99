/** PUT /v1/txn: executes all operations or none. For transactions that only read, the response has query metadata. */
import { maySee, mayRun, writePermissions } from './txn-permissions.ts'
import { admitted, demandCheckRoom } from '../catalog/registration-quota.ts'
import * as z from 'zod'
import { MeshError } from '../../../../../lib/errors.ts'
import { encode } from '../../../../../lib/shape.ts'
import { HealthCheck } from '../../../../../mesh/catalog/check.ts'
import { Node } from '../../../../../mesh/catalog/node.ts'
import { NodeService } from '../../../../../mesh/catalog/service.ts'
import type { QueryMeta } from '../../../../../wire/api/json.ts'
import type { Operation, Outcome, TransactionResult } from '../../../../state/kv/transactions.ts'
import { encodeKvRecord, encodeService } from '../../encoding.ts'
import { badRequest } from '../../errors.ts'
import { httpLimits } from '../../limits.ts'
import { LazyList } from '../../json-text.ts'
import { json } from '../../reply.ts'
import { decodeBody, refusePeer } from '../../request.ts'
import { type Call, type Route, route } from '../../route.ts'
import { handlerDemands } from '../../needs.ts'

const KvOp = z.object({
  verb: z.string().default(''),
  key: z.string().default(''),
  value: z.string().nullable().default(null),
  // Flags are a uint64, and `int()` would refuse values above 2^53.
  flags: z.number().nonnegative().meta({ type: 'integer' }).default(0),
  index: z.number().int().nonnegative().default(0),
  session: z.string().default(''),
  namespace: z.string().optional(),
  partition: z.string().optional(),
})
const TxnOp = z.object({
  kv: KvOp.nullable().optional().meta({ wire: 'KV' }),
  node: z
    .object({ verb: z.string().default(''), node: Node.partial().default({}) })
    .nullable()
    .optional(),
  service: z
    .object({ verb: z.string().default(''), node: z.string().default(''), service: NodeService.partial().default({}) })
    .nullable()
    .optional(),
  check: z
    .object({ verb: z.string().default(''), check: HealthCheck.partial().default({}) })
    .nullable()
    .optional(),
})
type TxnOp = z.infer<typeof TxnOp>
const Body = z.array(TxnOp)

const maxFlags = 2n ** 64n - 1n
const readVerbs = new Set(['get', 'get-or-empty', 'get-tree', 'check-index', 'check-session', 'check-not-exists'])
const writeVerbs = new Set(['set', 'cas', 'lock', 'unlock', 'delete', 'delete-cas', 'delete-tree'])

async function txn(call: Call) {
  refusePeer(call, 'transactions are not shared between peers')
  const ops = decodeBody(call.body, Body, { prefix: 'Failed to parse body' })
  if (ops.length > httpLimits.txnOps) {
    throw new MeshError('too-large', `Transaction contains too many operations (${ops.length} > ${httpLimits.txnOps})`)
  }
  const flags = exactFlags(ops, call.body)
  const operations = ops.flatMap((op, at) => operationOf(op, flags[at]!))
  // Catch up first: the permissions for node, service and check operations depend on what is registered.
  if (operations.some(each => each.kind !== 'kv')) await call.unfiltered.catchUp()
  const result = await run(call, operations)
  const body = result.ok
    ? {
        Results: new LazyList(
          call.caller.only(result.outcomes, each => maySee(call.caller, each)),
          encodeOutcome,
        ),
        Errors: null,
      }
    : { Results: null, Errors: result.errors.map(({ opIndex, what }) => ({ OpIndex: opIndex, What: what })) }
  const status = result.ok ? 200 : 409
  if (!operations.every(isRead)) return json(body, {}, status)
  const meta = { 'X-Consul-Knownleader': 'true', 'X-Consul-Lastcontact': '0' }
  return json({ ...body, ...queryMeta('', 1, call.caller.isToldOfHidden) }, meta, status)
}

/** If permissions are missing, returns an error for each operation concerned, and executes nothing. */
async function run(call: Call, operations: readonly Operation[]): Promise<TransactionResult> {
  const { agent, caller, unfiltered } = call
  const errors = operations.flatMap((operation, opIndex) => {
    const refusal = caller.refusal(writePermissions(operation, operations.slice(0, opIndex), unfiltered))
    return refusal ? [{ opIndex, what: refusal.message }] : []
  })
  if (errors.length > 0) return { ok: false, errors }
  const indexes = caller.only([...operations.keys()], at => mayRun(caller, operations[at]!))
  const result = await agent.transactions.run(indexes.map(at => admittedOperation(call, operations[at]!)))
  return result.ok ? result : { ok: false, errors: result.errors.map(each => ({ ...each, opIndex: indexes[each.opIndex]! })) }
}

function admittedOperation(call: Call, operation: Operation): Operation {
  if (operation.verb !== 'set' && operation.verb !== 'cas') return operation
  if (operation.kind === 'check') demandCheckRoom(call, operation.check.node ?? '', operation.check)
  return operation.kind === 'service' ? { ...operation, service: admitted(call, operation.node, operation.service) } : operation
}

/** Query metadata as Consul includes it in some response bodies. */
export function queryMeta(consistency: string, index = 1, filtered = false): QueryMeta {
  return {
    Index: index,
    LastContact: 0,
    KnownLeader: true,
    ConsistencyLevel: consistency,
    NotModified: false,
    Backend: 0,
    ResultsFilteredByACLs: filtered,
  }
}

/** Operations with an unknown key-value verb count as reads; the transaction then rejects them. */
function isRead(operation: Operation): boolean {
  return operation.kind === 'kv' ? !writeVerbs.has(operation.verb) : readVerbs.has(operation.verb)
}

/** The flags of each operation as decimal text. JSON.parse rounds numbers above 2^53, so those are read again from the body. */
function exactFlags(ops: readonly TxnOp[], body: Buffer): string[] {
  let quoted: unknown[] | undefined
  return ops.map(({ kv }, at) => {
    const flags = kv?.flags ?? 0
    if (Number.isSafeInteger(flags)) return String(flags)
    quoted ??= JSON.parse(body.toString().replace(/("flags"\s*:\s*)(\d{16,20})(?=\s*[,}])/gi, '$1"$2"')) as unknown[]
    const text = memberOf(memberOf(quoted[at], 'kv'), 'flags')
    if (typeof text === 'string' && /^\d+$/.test(text) && BigInt(text) <= maxFlags) return text
    throw badRequest(`Failed to parse body: json: cannot unmarshal [${at}].KV.Flags: write a whole number from 0 to ${maxFlags}`)
  })
}

/** Looks up a JSON field case-insensitively, as Go's decoder does. */
function memberOf(object: unknown, name: string): unknown {
  return Object.entries(object ?? {}).findLast(([key]) => key.toLowerCase() === name)?.[1]
}

function operationOf({ kv, node, service, check }: TxnOp, flags: string): Operation[] {
  if (kv) {
    const { verb, key, value, index, session } = kv
    if (value !== null) checkBase64(value)
    return [{ kind: 'kv', verb, key, value: value === '' ? null : value, flags, index, session }]
  }
  if (node?.node.peerName || service?.service.peerName || check?.check.peerName)
    throw badRequest('an operation has a PeerName; transactions are not shared between peers, so leave it out')
  if (node) return [{ kind: 'node', ...node }]
  if (service) return [{ kind: 'service', ...service }]
  return check ? [{ kind: 'check', ...check }] : []
}

/** Rejects invalid base64 with the message of Go's decoder. */
function checkBase64(value: string): void {
  const text = value.replace(/[\r\n]/g, '')
  if (/^(?:[A-Za-z0-9+/]{4})*(?:[A-Za-z0-9+/]{2}==|[A-Za-z0-9+/]{3}=)?$/.test(text)) return
  const bad = /[^A-Za-z0-9+/]/.exec(value)?.index ?? value.length
  throw badRequest(`Failed to parse body: illegal base64 data at input byte ${bad}`)
}

function encodeOutcome(outcome: Outcome): unknown {
  switch (outcome.kind) {
    case 'kv':
      return { KV: encodeKvRecord(outcome.record) }
    case 'node':
      return { Node: encode(Node, outcome.node) }
    case 'service':
      return { Service: tagless(encodeService(outcome.service), 'Tags') }
    case 'check':
      return { Check: tagless(encode(HealthCheck, outcome.check), 'ServiceTags') }
  }
}

/** Replaces an empty list of tags by null, as Go does in these responses. */
export function tagless(wire: unknown, member: string): unknown {
  const object = wire as Record<string, unknown>
  return { ...object, [member]: (object[member] as unknown[]).length === 0 ? null : object[member] }
}

export const txnRoutes: Route[] = [
  route('PUT', '/v1/txn', {
    scope: 'partition',
    mayLag: true,
    needs: handlerDemands('for each operation the same as outside of a transaction'),
    body: Body,
    what: 'executes operations on keys, nodes, services and checks: all or none',
    handler: txn,
    bodyLimit: 'txnBytes',
  }),
]
