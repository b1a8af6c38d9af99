/**
 * Detects that etcd was restored from a snapshot of its own, and stores which revocations and token deletions that has undone. A server
 * remembers both in its data directory, so that it also detects a restore that happened while it was stopped. It repeats none of them,
 * because the operator may have restored etcd in order to undo one.
 *
 * Missed writes are not mistaken for a rollback: a later lift or a new token has a revision above the remembered one.
 */
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import type { Clock, Timer } from '../../../lib/clock.ts'
import { messageOf } from '../../../lib/errors.ts'
import { replaceFile } from '../../../lib/host/replace-file.ts'
import type { Logger } from '../../../lib/log.ts'
import { pause } from '../../../lib/time/abort.ts'
import type { History } from '../../../mesh/apply/history.ts'
import { defaultPartition } from '../../../mesh/names/partition-name.ts'
import { actingAs } from '../../lib/actor.ts'
import { putRecord } from '../catalog/commit.ts'
import { keys } from '../catalog/keys.ts'
import { parseRecord } from '../store/large-records.ts'
import { existenceKey, keyInPartition, placeOf, storedKey } from '../store/partition-store.ts'
import type { StoreLayer } from '../store/store-layer.ts'
import type { Entry, Watch } from '../store/store.ts'
import type { Rollback } from './backup-status.ts'
import { isToken } from './restore-notes.ts'

interface Options {
  /** The watch reads `store.engine`, because the store itself omits the tokens that it cannot decrypt. */
  store: StoreLayer
  dataDir: string
  server: string
  clock: Clock
  logger: Logger
}

interface Memory {
  revision: number
  /** The text of each record that `isRemembered`, by stored key. A token has an empty one. */
  records: Map<string, string>
}

const fileName = 'known-access.json'
const saveMs = 1000
const retryMs = 1000
/** Keeps a report within the size of a transaction. */
const maxListed = 500

const isRemembered = (key: string) => isToken(key) || key === keys.caConfiguration() || keyInPartition(key).startsWith(keys.history(''))
const partitionOf = (key: string) => placeOf(key)?.partition ?? defaultPartition

function remember({ records }: Memory, key: string, value: Uint8Array | null): void {
  if (!isRemembered(key)) return
  if (!value) return void records.delete(key)
  const { clusterId, revocations } = (isToken(key) ? {} : parseRecord(value)) as Partial<History> & { clusterId?: string }
  records.set(key, clusterId ?? (revocations ? JSON.stringify(revocations) : ''))
}

/** Compares the present records with an earlier memory of them. */
function undoneSince({ revision, records }: Memory, entries: readonly Entry[]): Pick<Rollback, 'revocations' | 'tokens'> {
  const present = new Map(entries.map(each => [each.key, each]))
  const tokens = entries
    .filter(({ key, createRevision }) => isToken(key) && createRevision <= revision && !records.has(key))
    .map(({ key }) => ({ partition: partitionOf(key), accessorId: keyInPartition(key).slice(keys.aclToken('').length) }))
  const revocations = [...records].flatMap(([key, text]) => {
    const [partition, entry] = [partitionOf(key), present.get(key)]
    const createdAt = partition === defaultPartition ? 0 : (present.get(storedKey(partition, existenceKey))?.modRevision ?? Infinity)
    if (text === '' || key === keys.caConfiguration() || Math.max(createdAt, entry?.modRevision ?? 0) > revision) return []
    const remaining = new Set(entry && (parseRecord(entry.value) as History).revocations?.map(each => JSON.stringify(each)))
    const known = JSON.parse(text) as NonNullable<History['revocations']>
    return known.flatMap(({ former: _terms, ...revocation }, at) =>
      remaining.has(JSON.stringify(known[at])) ? [] : { partition, revocation },
    )
  })
  return { revocations, tokens }
}

export class RollbackWatch {
  readonly #options: Options
  #memory: Memory | undefined
  #rollbacks = 0
  #watch: Watch | undefined
  #saving: Timer | undefined
  #isClosed = false

  constructor(options: Options) {
    this.#options = options
  }

  /** Call it before this server writes anything, because a write reuses a revision that the restore has dropped. */
  async start(): Promise<void> {
    const { store, dataDir, logger } = this.#options
    try {
      const { revision, records } = JSON.parse(readFileSync(join(dataDir, fileName), 'utf8')) as {
        revision: number
        records: [string, string][]
      }
      this.#memory = { revision, records: new Map(records) }
    } catch (error) {
      if ((error as NodeJS.ErrnoException).code !== 'ENOENT')
        logger.warn({ error: messageOf(error) }, `${fileName} cannot be read, and is replaced`)
    }
    await this.#compare(store.revision < (this.#memory?.revision ?? 0))
  }

  close(): void {
    this.#isClosed = true
    this.#watch?.close()
    if (this.#saving) this.#save()
  }

  async #compare(wentBack: boolean): Promise<void> {
    const { store, clock } = this.#options
    const { entries, revision } = await store.engine.list('')
    const [former, memory] = [this.#memory, { revision, records: new Map<string, string>() }]
    for (const { key, value } of entries) remember(memory, key, value)
    if (former && former.records.get(keys.caConfiguration()) === memory.records.get(keys.caConfiguration())) {
      const undone = undoneSince(former, entries)
      if (wentBack || undone.revocations.length + undone.tokens.length > 0) await this.#report(undone, former.revision)
    }
    if (this.#isClosed) return
    this.#memory = memory
    this.#save()
    this.#watch = store.engine.watch('', revision, {
      onBatch: batch => {
        memory.revision = batch.revision
        for (const { key, value } of batch.events) remember(memory, key, value)
        if (batch.events.some(({ key }) => isRemembered(key))) this.#saving ??= clock.after(saveMs, () => this.#save())
      },
      onCompacted: () => void this.#compareAgain(),
    })
  }

  async #compareAgain(): Promise<void> {
    const { store, clock, logger } = this.#options
    while (!this.#isClosed) {
      const rollbacks = store.rollbacks ?? 0
      try {
        await this.#compare(rollbacks > this.#rollbacks)
        this.#rollbacks = rollbacks
        return
      } catch (error) {
        logger.warn({ error: messageOf(error) }, 'cannot store what the restore of etcd has undone; retrying')
        await pause(clock, retryMs)
      }
    }
  }

  async #report(undone: Pick<Rollback, 'revocations' | 'tokens'>, after: number): Promise<void> {
    const { store, server, clock, logger } = this.#options
    const key = keys.rollback(server)
    const stored = await store.get(key)
    const earlier = stored && (parseRecord(stored.value) as Rollback)
    const [revocations, tokens] = [undone.revocations.concat(earlier?.revocations ?? []), undone.tokens.concat(earlier?.tokens ?? [])]
    const rollback: Rollback = {
      atMs: clock.nowMs(),
      revocations: revocations.slice(0, maxListed),
      tokens: tokens.slice(0, maxListed),
      isIncomplete: earlier?.isIncomplete === true || Math.max(revocations.length, tokens.length) > maxListed,
    }
    await actingAs({ operation: 'etcd restore' }, () => store.txn({ ops: [putRecord(key, rollback)], after }))
    logger.error(
      { revocations: revocations.length, tokens: tokens.length },
      'etcd has returned to an earlier state, which undoes later revocations and deletions; "isthmus check" lists them',
    )
  }

  #save(): void {
    const { dataDir, logger } = this.#options
    this.#saving?.cancel()
    this.#saving = undefined
    const { revision, records } = this.#memory!
    try {
      replaceFile(join(dataDir, fileName), JSON.stringify({ revision, records: [...records] }), 0o600)
    } catch (error) {
      logger.warn(
        { error: messageOf(error) },
        `cannot write ${fileName}, so a restore of etcd may go unnoticed while this server is stopped`,
      )
    }
  }
}
