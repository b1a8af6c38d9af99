/**
 * Batches writes of imported instance sets. Writes that arrive while transactions are in flight are combined, up to the size limit of a
 * transaction. Each set is still written completely or not at all, and a refused set does not affect the others.
 * These writes are `early`: readers see them before they are durable, which is safe because a peer resends everything on its next stream.
 * The peer gets its acknowledgement once they are durable.
 */
import { storeLimits, type Compare, type Op, type Store } from '../../store/store.ts'
import { maxConditions } from '../conditions.ts'
import type { Tables } from '../tables/tables.ts'

/** Concurrent transactions. A single write starts at once; beyond this number, writes wait and are combined. */
const maxUnderWay = 4

interface Job {
  ops: Op[]
  compare: Compare[]
  bytes: number
  resolve: (written: boolean) => void
  reject: (error: unknown) => void
}

export class ImportWriter {
  readonly #store: Store
  readonly #tables: Tables
  #waiting: Job[] = []
  #underWay = 0

  constructor(store: Store, tables: Tables) {
    this.#store = store
    this.#tables = tables
  }

  /** Resolves once the write is durable and in the tables; false, with nothing written, if a comparison failed. */
  write(ops: Op[], compare: Compare[] = []): Promise<boolean> {
    return new Promise((resolve, reject) => {
      this.#waiting.push({ ops, compare, bytes: bytesOf(ops, compare), resolve, reject })
      this.#drain()
    })
  }

  #drain(): void {
    while (this.#waiting.length > 0 && this.#underWay < maxUnderWay) {
      this.#underWay += 1
      void this.#settle(this.#take()).then(() => {
        this.#underWay -= 1
        this.#drain()
      })
    }
  }

  async #settle(jobs: Job[]): Promise<void> {
    if (!(await this.#commit(jobs)) && jobs.length > 1) for (const job of jobs) await this.#commit([job])
  }

  /** Takes the jobs for one transaction: the first, whatever its size, and the next ones that fit. */
  #take(): Job[] {
    let [ops, compares, bytes] = [0, 0, 0]
    let count = 0
    for (const job of this.#waiting) {
      ops += job.ops.length
      compares += job.compare.length
      bytes += job.bytes
      if (count > 0 && (ops > storeLimits.batchOps || compares > maxConditions || bytes > storeLimits.maxTxnBytes)) break
      count += 1
    }
    return this.#waiting.splice(0, count)
  }

  /** Returns false if the transaction was refused and each job must be tried alone. */
  async #commit(jobs: Job[]): Promise<boolean> {
    const alone = jobs.length === 1
    try {
      const ops = jobs.flatMap(job => job.ops)
      const compare = jobs.flatMap(job => job.compare)
      // A write with conditions assigns a virtual address. No client may learn one that a crash would free for another name.
      const { ok, revision } = await this.#store.txn({ ops, compare, early: compare.length === 0 })
      await this.#tables.reached(revision)
      if (ok || alone) for (const job of jobs) job.resolve(ok)
      return ok || alone
    } catch (error) {
      if (alone) jobs[0]!.reject(error)
      return alone
    }
  }
}

/** Size as counted by the store; the keys of imports are ASCII. */
function bytesOf(ops: readonly Op[], compare: readonly Compare[]): number {
  let bytes = 0
  for (const { key } of compare) bytes += key.length
  for (const op of ops) {
    bytes += op.op === 'delete-prefix' ? op.prefix.length : op.key.length
    if (op.op === 'put') bytes += op.value.byteLength
  }
  return bytes
}
