/**
 * Writes of the key-value store: values, compare-and-set and locks. An identical put writes nothing, so its ModifyIndex stays. The
 * transaction that acquires a lock also compares the session's record, so the session must exist.
 */
import { MeshError } from '../../../lib/errors.ts'
import type { Op, Store } from '../store/store.ts'
import { commit, putRecord, unchanged, type Proposal } from '../catalog/commit.ts'
import { keys } from '../catalog/keys.ts'
import { notDelayed } from '../catalog/lock-delays.ts'
import type { KvRecord, Tables } from '../catalog/tables/tables.ts'

/** A record without its key and revisions. */
export type KvDraft = Pick<KvRecord, 'value' | 'flags' | 'lockIndex' | 'session'>
type Current = KvDraft | undefined

/** The value and flags that a client sends. The value is base64, or null when empty. */
export type KvInput = Pick<KvDraft, 'value' | 'flags'>

/** Returns the record after a plain write, which does not change the lock. */
export function written(current: Current, input: KvInput): KvDraft {
  return { value: input.value, flags: input.flags, lockIndex: current?.lockIndex ?? 0, session: current?.session }
}

/**
 * Returns the record after `session` acquires the key; undefined if another session holds it. `lockIndex` grows with every new acquisition.
 */
export function locked(current: Current, input: KvInput, session: string): KvDraft | undefined {
  if (current?.session && current.session !== session) return undefined
  const held = current?.session === session
  return { ...input, lockIndex: (current?.lockIndex ?? 0) + (held ? 0 : 1), session }
}

/** Returns the record after `session` releases the key; undefined if the session does not hold it. */
export function unlocked(current: Current, input: KvInput, session: string): KvDraft | undefined {
  return current?.session === session ? { ...input, lockIndex: current.lockIndex, session: undefined } : undefined
}

/** Every transaction in which a session acquires a lock must include this operation: see `SessionLocks`. */
export function noteLock(session: string): Op {
  return putRecord(keys.sessionLocks(session), {})
}

export interface PutOptions {
  flags?: bigint
  /** Write only if this is the stored revision; 0 means that the key must not exist. */
  cas?: number
  /** Lock the key for this session, or unlock it. */
  acquire?: string
  release?: string
}

export class KvStore {
  readonly #store: Store
  readonly #tables: Tables

  constructor(options: { store: Store; tables: Tables }) {
    this.#store = options.store
    this.#tables = options.tables
  }

  /** Returns false if the condition fails: another revision, another holder, or a lock delay. */
  put(key: string, value: Buffer, options: PutOptions = {}): Promise<boolean> {
    const input = { value: value.length > 0 ? value.toString('base64') : null, flags: String(options.flags ?? 0) }
    return commit(this.#store, this.#tables, (): Proposal<boolean> => {
      const current = this.#tables.kv(key).value
      if (options.cas !== undefined && options.cas !== (current?.modifyIndex ?? 0)) return { result: false }
      // Plain writes need the comparison, too: they keep the current lock and must not undo one taken in the meantime.
      const compare = [unchanged(keys.kv(key), current)]
      let draft: KvDraft | undefined = written(current, input)
      const { acquire, release } = options
      const failed = (why: string) => new MeshError('invalid', `raft apply failed: ${why}`)
      if (acquire === '' || release === '') throw failed('missing session')
      if (acquire !== undefined) {
        if (this.#tables.isLockDelayed(key)) return { result: false }
        const session = this.#tables.session(acquire).value
        if (!session) throw failed(`invalid session ${JSON.stringify(acquire)}`)
        draft = locked(current, input, session.id)
        compare.push(unchanged(keys.session(session.id), session), notDelayed(key))
      } else if (release !== undefined) {
        // The session need not exist: one that has ended simply holds no lock.
        draft = unlocked(current, input, release)
      }
      if (!draft) return { result: false }
      if (current && isSameDraft(current, draft)) return { result: true }
      const taken = draft.session && draft.session !== current?.session ? [noteLock(draft.session)] : []
      return { result: true, ops: [putRecord(keys.kv(key), draft), ...taken], compare }
    })
  }

  /** Returns false if `cas` is not the stored revision. Deleting a key that does not exist succeeds. */
  delete(key: string, options: { cas?: number; recurse?: boolean } = {}): Promise<boolean> {
    return commit(this.#store, this.#tables, (): Proposal<boolean> => {
      if (options.recurse) {
        if (!this.#tables.kvHasKeys(key)) return { result: true }
        return { result: true, ops: [{ op: 'delete-prefix', prefix: keys.kv(key) }] }
      }
      const current = this.#tables.kv(key).value
      if (!current) return { result: true }
      if (options.cas === undefined) return { result: true, ops: [{ op: 'delete', key: keys.kv(key) }] }
      if (options.cas !== current.modifyIndex) return { result: false }
      return { result: true, ops: [{ op: 'delete', key: keys.kv(key) }], compare: [unchanged(keys.kv(key), current)] }
    })
  }
}

function isSameDraft(a: KvDraft, b: KvDraft): boolean {
  return a.value === b.value && a.flags === b.flags && a.lockIndex === b.lockIndex && a.session === b.session
}
