/**
 * Adds audit records to the transactions of a server, so that a change and its record are stored together or not at all. Also deletes the
 * oldest audit records.
 */
import { randomBytes } from 'node:crypto'
import type { Clock } from '../../../lib/clock.ts'
import { messageOf } from '../../../lib/errors.ts'
import type { Logger } from '../../../lib/log.ts'
import { RecentMap } from '../../../lib/collections/recent-map.ts'
import { isSameJson } from '../../../lib/collections/same-json.ts'
import type { AclToken } from '../../../mesh/acl/records.ts'
import { withChangedPeers, withChangedRows } from '../../../mesh/config/changed-peers.ts'
import { changedParts, type AuditActor, type AuditRecord } from '../../../wire/views/audit.ts'
import { keys } from '../catalog/keys.ts'
import { parseRecord } from '../store/large-records.ts'
import { batches } from '../store/batches.ts'
import { keyInPartition, placeOf, storedKey } from '../store/partition-store.ts'
import type { StoreLayer } from '../store/store-layer.ts'
import { storeLimits, type Compare, type KeyOp, type Op, type Txn, type TxnResult } from '../store/store.ts'
import { actingAs, currentActor, type Actor, type CommittedChange } from '../../lib/actor.ts'
import { auditLimits } from '../../lib/audit-limits.ts'
import { type ChangePart, partsByFile } from './file-parts.ts'
import { redacted } from './redact.ts'
import { subjects, type Stored, type Subject } from './subjects.ts'

const maxNameLength = 128

export interface AuditWriterOptions {
  /** The store. Its `engine` also returns the sealed records that cannot be decrypted. */
  store: StoreLayer
  server: string
  clock: Clock
  logger: Logger
}

type Write = (txn: Txn) => Promise<TxnResult>
type Put = Extract<Op, { op: 'put' }>
type Values = Pick<AuditRecord, 'Before' | 'After' | 'Omitted'>
type Change = ChangePart & { group: string; key: string; stored: CommittedChange }

const audited = new RegExp(`^(?:${subjects.map(({ prefix }) => prefix).join('|')})`)
const isAudited = (op: Op): op is KeyOp => op.op !== 'delete-prefix' && audited.test(keyInPartition(op.key))

export class AuditWriter {
  readonly #options: AuditWriterOptions
  readonly #process = randomBytes(4).toString('hex')
  /** Orders the records that were made at the same revision. */
  #sequence = 0
  /** For each group's key prefix, the fraction of its retention limits that was written since it was last trimmed. */
  readonly #growth = new Map<string, number>()
  /** The ID of each running request's first record. A request is identified by its actor's list of changes. */
  readonly #firstIds = new WeakMap<object, string>()
  /**
   * Cache of peering names, by the key of the peering's secrets. A peering is never renamed, and finding its name in the store reads all
   * peerings.
   */
  readonly #peeringNames = new RecentMap<unknown>()

  constructor(options: AuditWriterOptions) {
    this.#options = options
  }

  write(txn: Txn, write: Write): Promise<TxnResult> {
    const actor = currentActor()
    const run = () => (txn.isRestore || !txn.ops.some(isAudited) ? write(txn) : this.#writeAudited(txn, write, actor))
    // Clear the actor: the engine runs watch callbacks, also for other callers' writes, and their work must not be attributed to this
    // caller.
    return actor ? actingAs(undefined, run) : run()
  }

  async #writeAudited(txn: Txn, write: Write, actor: Actor | undefined): Promise<TxnResult> {
    const { compare = [] } = txn
    const ops = txn.ops.filter(isAudited)
    const unguarded = ops
      .filter(({ key }) => !compare.some(each => 'key' in each && each.key === key))
      .slice(0, Math.max(0, storeLimits.maxCompares - compare.length))
    const cause = { Actor: await this.#describeActor(actor), Operation: actor?.operation }
    for (;;) {
      const guards = await this.#revisions(unguarded)
      const changes = (await Promise.all(ops.map(op => this.#changeOf(op, ops)))).filter(each => each !== undefined)
      // Audit records beyond the transaction's limit are dropped. That happens only when an auth method with over a thousand binding rules
      // is deleted, and the record of the method itself comes first.
      const parts = changes.flatMap(each => partsByFile(each, actor?.claimedShares))
      const records = this.#records(parts.slice(0, storeLimits.maxOps - txn.ops.length), cause, txn, actor)
      const result = await write({ ...txn, compare: [...compare, ...guards], ops: [...txn.ops, ...records] })
      if (result.ok) actor?.changes?.push(...changes.map(each => each.stored))
      if (result.ok && records[0]) {
        const firstId = this.#firstIds.getOrInsert(actor?.changes ?? txn, records[0].key.split('/').at(-1)!)
        for (const record of records) await this.#trimIfDue(record, firstId, write)
      }
      if (result.ok || isSameJson(guards, await this.#revisions(unguarded))) return result
    }
  }

  #revisions(ops: readonly KeyOp[]): Promise<Compare[]> {
    const { engine } = this.#options.store
    return Promise.all(ops.map(async ({ key }) => ({ key, modRevision: (await engine.get(key))?.modRevision ?? 0 })))
  }

  async #describeActor(actor: Actor | undefined): Promise<AuditActor> {
    if (!actor) return {}
    const { token, name } = actor
    const origin = { ClaimedUser: actor.claimedUser, ClaimedFile: actor.claimedFile, From: actor.from, Request: actor.request }
    if (!token) return { Name: name?.slice(0, maxNameLength), ...origin }
    const stored = parsed(await this.#options.store.get(within(token.partition, keys.aclToken(token.accessorId))))
    const { description, serviceIdentities = [], nodeIdentities = [] } = (stored ?? {}) as Partial<AclToken>
    const names = [
      ...serviceIdentities.map(each => `service ${each.serviceName}`),
      ...nodeIdentities.map(each => `node ${each.nodeName}`),
      description,
    ]
    return { AccessorID: token.accessorId, Name: names.filter(Boolean).join(', ').slice(0, maxNameLength), ...origin }
  }

  async #changeOf(op: KeyOp, others: readonly KeyOp[]): Promise<Change | undefined> {
    const own = keyInPartition(op.key)
    const old = await this.#options.store.get(op.key)
    const sides = [parsed(old), op.op === 'put' ? parsed(op) : undefined]
    const stored = sides[1] ?? sides[0]
    const subject = stored && subjects.find(({ prefix, applies }) => own.startsWith(prefix) && (applies?.(stored) ?? true))
    if (!subject) return undefined
    const isLong = old !== undefined && old.value.length > auditLimits.wholeBytes
    const recorded = isLong ? withChangedRows(...withChangedPeers(sides[0], sides[1])) : sides
    const [before, after] = recorded.map(each => (each && !subject.isDeleted?.(each) ? valueOf(subject, each) : undefined))
    if (isSameJson(before, after)) return undefined
    const { kind, group, prefix } = subject
    const id = decodeURIComponent(own.slice(prefix.length))
    const name = kind === 'peering-token' ? await this.#peeringName(id, op.key, others) : stored['name']
    const Action = before ? (after ? 'update' : 'delete') : 'create'
    return {
      Action,
      Kind: kind,
      Name: typeof name === 'string' && name !== '' && kind !== 'ca-root' ? name : id,
      group,
      key: op.key,
      before,
      after,
      isPartial: recorded[0] !== sides[0],
      stored: { kind, partition: placeOf(op.key)?.partition, before: before && sides[0], after: after && sides[1] },
    }
  }

  async #peeringName(id: string, key: string, ops: readonly KeyOp[]): Promise<unknown> {
    const prefix = within(placeOf(key)?.partition, keys.peering(''))
    const nameIn = (records: readonly { value: Uint8Array }[]) => records.map(parsed).find(each => each?.['id'] === id)?.['name']
    const name =
      nameIn(ops.filter((op): op is Put => op.op === 'put' && op.key.startsWith(prefix))) ??
      this.#peeringNames.get(key) ??
      nameIn((await this.#options.store.list(prefix)).entries)
    this.#peeringNames.set(key, name)
    return name
  }

  #records(changes: readonly Change[], cause: Pick<AuditRecord, 'Actor' | 'Operation'>, txn: Txn, actor: Actor | undefined): Put[] {
    const { store, clock, server: Server } = this.#options
    const Time = new Date(clock.nowMs()).toISOString()
    const used = txn.ops.reduce((sum, op) => sum + (op.op === 'put' ? op.value.length : 0), 0)
    const values = valuesWithin(changes, storeLimits.maxTxnBytes - used)
    return changes.map(({ group, key, Action, Kind, Name, file }, at) => {
      this.#sequence = Math.max(this.#sequence + 1, Math.floor(clock.nowMs()))
      const id = `${sortable(Math.max(store.revision, txn.after ?? 0))}-${sortable(this.#sequence)}-${this.#process}`
      const record = {
        Time,
        Server,
        ...cause,
        ...(file && { Actor: { ...cause.Actor, ClaimedFile: file } }),
        Action,
        Kind,
        Name,
        ...values[at],
      }
      // Changes by peers, timers and services go to separate groups, so that they do not displace the records of operators' changes.
      const by = cause.Actor.From === undefined ? '-automatic' : group === 'config' && actor?.isServiceOwner ? '-of-services' : ''
      const own = keys.audit(`${group}${by}/${id}`)
      return { op: 'put', key: within(placeOf(key)?.partition, own), value: Buffer.from(JSON.stringify(record)) }
    })
  }

  /**
   * Deletes a group's oldest records once it has grown enough. Records from `firstId` on stay, so that a large request does not displace
   * its own. Never throws, because the audited change is already stored.
   */
  async #trimIfDue({ key, value }: Put, firstId: string, write: Write): Promise<void> {
    const { records, bytes, slack } = auditLimits
    const prefix = key.slice(0, key.lastIndexOf('/') + 1)
    const growth = (this.#growth.get(prefix) ?? slack) + Math.max(1 / records, value.length / bytes)
    this.#growth.set(prefix, growth < slack ? growth : 0)
    if (growth < slack) return
    try {
      const { entries } = await this.#options.store.list(prefix)
      let room: number = bytes
      const surplus = entries
        .toReversed()
        .filter((each, i) => ((room -= each.value.length) < 0 || i >= records) && each.key < prefix + firstId)
      for (const ops of batches(surplus.map((each): Op => ({ op: 'delete', key: each.key })))) await write({ ops })
    } catch (error) {
      this.#options.logger.warn({ error: messageOf(error) }, 'failed to drop old audit records; a later change will retry')
    }
  }
}

/** Returns the values of the changes. If those exceed the `free` bytes of the transaction, each change gets an equal part. */
function valuesWithin(changes: readonly Change[], free: number): Values[] {
  const fittedTo = (room: number) => changes.map(each => fitted(redacted(each.before), redacted(each.after), room, each.isPartial))
  const values = fittedTo(auditLimits.changeBytes)
  if (Buffer.byteLength(JSON.stringify(values)) + changes.length * auditLimits.headerBytes <= free) return values
  // The other half is for keys and the other fields of the records.
  return fittedTo(Math.min(auditLimits.changeBytes, free / 2 / changes.length))
}

function fitted(before: unknown, after: unknown, room: number, isPartial: boolean): Values {
  const bytes = (both: unknown[]) => Buffer.byteLength(JSON.stringify(both))
  const wholeRoom = before && after ? Math.min(room, auditLimits.wholeBytes) : room
  if (!isPartial && bytes([before, after]) <= wholeRoom) return { Before: before, After: after }
  const [Before, After] = changedParts(before, after)
  return bytes([Before, After]) <= room ? { Before, After, Omitted: 'unchanged' } : { Omitted: 'all' }
}

/** Returns the value to audit. It does not throw for a damaged record, so that such a record can still be replaced or deleted. */
function valueOf(subject: Subject, stored: Stored): object {
  try {
    return subject.value(stored)
  } catch {
    return { Damaged: true }
  }
}

function parsed(entry: { value: Uint8Array } | undefined): Stored | undefined {
  try {
    return entry && (parseRecord(entry.value) as Stored)
  } catch {
    return {}
  }
}

function within(partition: string | undefined, key: string): string {
  return partition === undefined ? key : storedKey(partition, key)
}

function sortable(count: number): string {
  return count.toString(36).padStart(10, '0')
}
