/**
 * Compiles planned transactions into one etcd transaction. etcd accepts 128 comparisons or operations along each path of nested
 * transactions. A transaction that is sent alone puts its conditions into the outer etcd transaction. In a batch, each transaction is
 * nested, with its own conditions.
 */
import {
  Compare_Result,
  Compare_Target,
  type Compare as EtcdCompare,
  type RangeRequest,
  type RequestOp,
  type TxnRequest,
} from '../../../../wire/gen/etcd.ts'
import { compareUtf8 } from '../../../../lib/collections/order.ts'
import { floorValue } from '../store.ts'
import type { KeySpace } from './key-space.ts'
import type { Change, Guard, Plan } from './plan.ts'
import type { Revisions } from './revisions.ts'

/** etcd's default for `--max-txn-ops`. */
const maxPath = 128
/** Maximum number of conditions in one transaction. The rest of `maxPath` is enough to nest 2,048 operations and their floors. */
const maxConditions = 116
/** Maximum number of transactions that are batched into one etcd transaction. */
export const maxShared = 64
/** A transaction with more conditions or operations than this is not batched. */
const maxNested = maxPath - maxShared - 3

const nothing = Buffer.alloc(0)

export interface RequestContext {
  keys: KeySpace
  revisions: Revisions
  /** The revision of the mirror. */
  revision: number
}

/** The conditions and operations of one transaction. */
export interface Compiled {
  compare: EtcdCompare[]
  ops: RequestOp[]
  /** Keys of floors to put, beside the operations. */
  floors: readonly string[]
}

export function compile(plan: Plan, context: RequestContext): Compiled {
  const compare: EtcdCompare[] = []
  for (const each of plan.compare) {
    if (!('from' in each)) compare.push(unchanged(each, context))
    else if (compareUtf8(each.from, each.to) <= 0) compare.push(untouched(each.from, each.to, each.notAfter, context))
  }
  for (const { prefix, notAfter } of plan.prefixGuards) {
    compare.push(notWrittenAfter(context.keys.records(prefix), notAfter === 0 ? 0 : context.revisions.toEtcd(notAfter).revision))
  }
  const room = maxConditions - compare.length
  if (plan.guards.length <= room) compare.push(...plan.guards.map(each => unchanged(each, context)))
  else compare.push(...inRanges(plan.guards, room).map(([from, to]) => untouched(from, to, context.revision, context)))
  return { compare, ops: plan.changes.flatMap(each => operations(each, plan.floors, context.keys)), floors: plan.floors }
}

export function canShare({ compare, ops, floors }: Compiled): boolean {
  return compare.length <= maxNested && ops.length + floors.length <= maxNested
}

/** Builds the request for a single transaction, whose conditions become those of the whole request. `last` is appended to its operations. */
export function alone({ compare, ops, floors }: Compiled, keys: KeySpace, last: RequestOp[], failure: RequestOp[]): TxnRequest {
  const all = [...ops, ...floors.map(key => raise(key, keys))]
  return { compare, success: [...nest(all, compare.length, last.length), ...last], failure }
}

/**
 * Builds the request for a batch of transactions without conflicts. etcd accepts only one put per key, so a floor that several of them
 * raise is raised once, whether or not their conditions hold.
 */
export function together(all: readonly Compiled[], keys: KeySpace, compare: EtcdCompare[], last: RequestOp[]): TxnRequest {
  const counts = new Map<string, number>()
  for (const { floors } of all) for (const key of floors) counts.set(key, (counts.get(key) ?? 0) + 1)
  const shared = [...counts].flatMap(([key, count]) => (count > 1 ? [raise(key, keys)] : []))
  const nested = all.map(each => {
    const own = each.floors.filter(key => counts.get(key) === 1).map(key => raise(key, keys))
    return transaction({ compare: each.compare, success: [...each.ops, ...own], failure: [] })
  })
  const raising = shared.length > 0 ? [transaction({ compare: [], success: shared, failure: [] })] : []
  return { compare, success: [...nested, ...raising, ...last], failure: [] }
}

function raise(floor: string, keys: KeySpace): RequestOp {
  return put(keys.record(floor), floorValue as Buffer)
}

/** Puts operations into nested transactions if there are too many for one. */
function nest(ops: RequestOp[], compares: number, others: number): RequestOp[] {
  if (ops.length + others <= maxPath) return ops
  const width = Math.max(compares, maxPath / 2)
  const left = maxPath - width
  const parts = split(ops, Math.ceil(ops.length / (width - others)))
  if (parts[0]!.length <= left) return parts.map(part => transaction({ compare: [], success: part, failure: [] }))
  return parts.map(part => {
    const inner = split(part, Math.ceil(part.length / Math.floor(left / 2)))
    return transaction({
      compare: [],
      success: inner.map(success => transaction({ compare: [], success, failure: [] })),
      failure: [],
    })
  })
}

function split<T>(all: readonly T[], size: number): T[][] {
  const parts: T[][] = []
  for (let at = 0; at < all.length; at += size) parts.push(all.slice(at, at + size))
  return parts
}

export function transaction(value: TxnRequest): RequestOp {
  return { request: { $case: 'txn', value } }
}

export function put(key: Buffer, value: Buffer, lease = 0n): RequestOp {
  return { request: { $case: 'put', value: { key, value, lease } } }
}

/** Reads the revision of a key without its value: now, or as of a revision. */
export function readRevision(key: Buffer, revision = 0): RangeRequest {
  return { key, rangeEnd: nothing, limit: 0, revision, keysOnly: true }
}

export function readValue(key: Buffer): RangeRequest {
  return { ...readRevision(key), keysOnly: false }
}

export function read(value: RangeRequest): RequestOp {
  return { request: { $case: 'range', value } }
}

/** The condition that a key has this etcd revision; 0 means that the key must not exist. */
export function hasRevision(key: Buffer, modRevision: number): EtcdCompare {
  return {
    result: Compare_Result.EQUAL,
    target: Compare_Target.MOD,
    key,
    targetUnion: { $case: 'modRevision', value: BigInt(modRevision) },
    rangeEnd: nothing,
  }
}

function unchanged({ key, modRevision }: Guard, { keys, revisions }: RequestContext): EtcdCompare {
  const { revision, isExact } = revisions.toEtcd(modRevision)
  // A store revision without an etcd equivalent must fail the comparison, and no key ever has the revision -1.
  return hasRevision(keys.record(key), isExact ? revision : -1)
}

function untouched(from: string, to: string, notAfter: number, { keys, revisions }: RequestContext): EtcdCompare {
  const range = { key: keys.record(from), rangeEnd: Buffer.concat([keys.record(to), Buffer.from([0])]) }
  return notWrittenAfter(range, revisions.toEtcd(notAfter).revision)
}

function notWrittenAfter(range: { key: Buffer; rangeEnd: Buffer }, revision: number): EtcdCompare {
  return {
    ...range,
    result: Compare_Result.LESS,
    target: Compare_Target.MOD,
    targetUnion: { $case: 'modRevision', value: BigInt(revision + 1) },
  }
}

function operations(change: Change, floors: readonly string[], keys: KeySpace): RequestOp[] {
  switch (change.kind) {
    case 'put':
      return [put(keys.record(change.key), change.value as Buffer, change.lease === undefined ? 0n : BigInt(`0x${change.lease}`))]
    case 'delete':
      return [deletion(keys.record(change.key))]
    case 'delete-prefix': {
      // etcd refuses a transaction that both puts and deletes a key, so split the deleted range around the floor keys that this transaction
      // puts.
      const kept = floors.filter(key => key.startsWith(change.prefix)).map(key => keys.record(key))
      const range = keys.records(change.prefix)
      const bounds = kept.sort((a, b) => Buffer.compare(a, b)).flatMap(key => [key, Buffer.concat([key, Buffer.from([0])])])
      const edges = [range.key, ...bounds, range.rangeEnd]
      return Array.from({ length: edges.length / 2 }, (_, i) => [edges[2 * i]!, edges[2 * i + 1]!] as const).flatMap(([key, end]) =>
        Buffer.compare(key, end) < 0 ? [deletion(key, end)] : [],
      )
    }
  }
}

/** The operation that deletes one key, or the range up to `rangeEnd`. */
export function deletion(key: Buffer, rangeEnd: Buffer = nothing): RequestOp {
  return { request: { $case: 'deleteRange', value: { key, rangeEnd } } }
}

/** Covers the keys with at most `count` ranges. Neighbours with the longest common prefix share a range. */
function inRanges(guards: readonly Guard[], count: number): [from: string, to: string][] {
  const keys = guards.map(each => each.key).sort(compareUtf8)
  const gaps = keys
    .slice(1)
    .map((key, at) => ({ at: at + 1, shared: sharedLength(keys[at]!, key) }))
    .sort((a, b) => a.shared - b.shared)
    .slice(0, Math.max(0, count - 1))
    .map(gap => gap.at)
    .sort((a, b) => a - b)
  return [0, ...gaps].map((start, i) => [keys[start]!, keys[(gaps[i] ?? keys.length) - 1]!])
}

export function sharedLength(a: string, b: string): number {
  let length = 0
  while (length < a.length && a[length] === b[length]) length += 1
  return length
}
