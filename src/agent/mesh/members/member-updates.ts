/**
 * Writes changes that concern only the records of members. The changes of many nodes are batched into one transaction: when a server stops,
 * all its nodes connect to the others within seconds, and each needs one write.
 */
import { pause } from '../../../lib/time/abort.ts'
import type { Clock } from '../../../lib/clock.ts'
import { isSameRecord, unchanged } from '../../state/catalog/commit.ts'
import { keys } from '../../state/catalog/keys.ts'
import { maxConditions } from '../../state/catalog/conditions.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import type { Store } from '../../state/store/store.ts'
import { putMember, type Member, type MemberTable } from './members.ts'

export interface MemberUpdatesOptions {
  store: Store
  tables: Pick<Tables, 'reached'>
  members: Pick<MemberTable, 'get'>
  clock: Clock
  /** How long a change waits for others to batch with. */
  gatherMs: number
}

interface Update {
  next: Member
  current: Member
  resolve(isWritten: boolean): void
  reject(error: unknown): void
}

export class MemberUpdates {
  readonly #options: MemberUpdatesOptions
  #waiting: Update[] = []
  #isWriting = false

  constructor(options: MemberUpdatesOptions) {
    this.#options = options
  }

  /**
   * Resolves with true once the change is durable, or with false if the record is no longer `current`. Submit one change per member at a
   * time.
   */
  put(next: Member, current: Member): Promise<boolean> {
    if (isSameRecord(current, next)) return Promise.resolve(true)
    return new Promise((resolve, reject) => {
      this.#waiting.push({ next, current, resolve, reject })
      if (!this.#isWriting) void this.#write()
    })
  }

  async #write(): Promise<void> {
    const { clock, gatherMs } = this.#options
    this.#isWriting = true
    if (gatherMs > 0) await pause(clock, gatherMs)
    while (this.#waiting.length > 0) {
      const batch = this.#waiting.splice(0, maxConditions)
      try {
        await this.#writeBatch(batch)
      } catch (error) {
        for (const each of batch) each.reject(error)
      }
    }
    this.#isWriting = false
  }

  async #writeBatch(batch: readonly Update[]): Promise<void> {
    const { store, tables, members } = this.#options
    let left = batch
    while (left.length > 0) {
      const { ok, revision } = await store.txn({
        compare: left.map(({ current }) => unchanged(keys.member(current.id), current)),
        ops: left.flatMap(({ next, current }) => putMember(next, current)),
      })
      await tables.reached(revision)
      if (ok) return left.forEach(each => each.resolve(true))
      // Retry the batch without the members that another server has changed.
      const present = left.filter(({ current }) => members.get(current.id)?.modifyIndex === current.modifyIndex)
      for (const each of left) if (!present.includes(each) || present.length === left.length) each.resolve(false)
      left = present.length === left.length ? [] : present
    }
  }
}
