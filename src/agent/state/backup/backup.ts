/**
 * Saves and restores everything in the store. If an archive has the secrets, the restored cluster has the identity of the saved one. Local
 * services are saved, too; on a restore the agent decides which of them to adopt.
 *
 * A restore takes many transactions. A marker record exists from before the first until after the last, and the archive stays on disk
 * meanwhile, so that the next start can complete the restore after a crash.
 */
import type { History } from '../../../mesh/apply/history.ts'
import { hasOlderRevocations, withMigratedRevocations } from '../catalog/revocation-migration.ts'
import { parseRecord } from '../store/large-records.ts'
import { createHash, type Hash } from 'node:crypto'
import { dirname } from 'node:path'
import type { Readable } from 'node:stream'
import { buffer } from 'node:stream/consumers'
import { type AdviceText, advised, isthmus, plainText } from '../../../lib/text/advice.ts'
import { messageOf, MeshError } from '../../../lib/errors.ts'
import type { Clock } from '../../../lib/clock.ts'
import type { Logger } from '../../../lib/log.ts'
import { filterInSlices, forEachInSlices, mapInSlices } from '../../../lib/time/slices.ts'
import { inTime } from '../../../lib/time/abort.ts'
import { placeOf, storedCondition } from '../store/partition-store.ts'
import { batches } from '../store/batches.ts'
import { addToKeyFile, parseKeys } from '../store/cluster-key.ts'
import { firstFormat, latestFormat, migrated, stepsFrom, type Migration, type StoredValue } from '../store/migration.ts'
import { everyServer, ownerKeyOf } from '../store/own-records.ts'
import { reserveLimits } from '../store/reserve.ts'
import type { SealedStore } from '../store/sealed-store.ts'
import type { Entry, KeyOp, Op, WatchHandler } from '../store/store.ts'
import { pack, unpack } from './archive.ts'
import { readBackupStatus, type BackupStatus } from './backup-status.ts'
import { continueIndexes, isOfEveryServer, savedIndex } from './continued-indexes.ts'
import { noHistoryWritten } from '../catalog/conditions.ts'
import { generationIn, nextGeneration, putGeneration, readGeneration } from '../catalog/generation.ts'
import { keys } from '../catalog/keys.ts'
import { migrations } from '../catalog/open-store.ts'
import { commonCredentials, isSameCluster, lineageWrites, orderOf, type State } from './lineage.ts'
import { isLocal, otherServerNotes, splitByServer, writesOfOtherServers } from './other-servers.ts'
import { PendingRestore } from './pending-restore.ts'
import { freeBytesIn, saveReplacedState } from './replaced-state.ts'
import { decidesPlan, isHistory, planRestore, type RestorePlan, type RestoreRequest } from './restore-plan.ts'
import { byKey, isEntryOrHistory, restoreWrites } from './restore-writes.ts'
import { refuseState, stateLength, stateOf, StateReader, type Saved } from './saved-state.ts'
import { clusterKeyIn, openState, sealedMark } from './sealed-state.ts'
import { Tables } from '../catalog/tables/tables.ts'

export interface BackupOptions {
  store: SealedStore
  tables: Tables
  clock: Clock
  logger: Logger
  node: { id: string; name: string; address: string }
  /** False if several servers share the store. */
  isAlone: boolean
  datacenter: string
  /** Limits the unpacked size of an archive, in bytes. */
  maxUnpackedBytes: number
  /**
   * Validates the archive's `local/` records, which are the saved agent's own services and checks, before anything is changed. The returned
   * function is called after the restore, to update everything in memory that depends on the store.
   */
  prepareRestore: (local: readonly Saved[]) => () => Promise<void>
  /** The data migrations. Default: the migrations of this build. */
  migrations?: readonly Migration[] | undefined
  hasOlderServers?: (() => boolean) | undefined
  /** Called after a rotation of the cluster key, to reseal the files beside the store. */
  onNewKey: () => void
}

/** The credentials and the choice of a restore's caller. */
export interface RestoreAccess {
  /** Proof that the caller has the cluster key: `Seal.prove` over the SHA-256 digest of the archive. Empty for none. */
  keyProof: string
  /** True if the caller has a management token. */
  isManagement: boolean
  /** Restores the backup's tokens, peerings and partitions, although this cluster may have deleted them. */
  withDeleted?: boolean | undefined
  /** If set, the restore first saves the state that it replaces, and calls this with a sentence that names the file or the failure. */
  onSaved?: ((note: AdviceText) => void) | undefined
}

const noAccess: RestoreAccess = { keyProof: '', isManagement: false }

/**
 * The form of the secrets in a backup. `opened`: decrypted. `sealed`: encrypted, at the caller's request. `withheld`: encrypted because the
 * caller may not read them, which makes the backup partial.
 */
export type SavedSecrets = 'opened' | 'sealed' | 'withheld'

/** Timeout for recording a backup's status, so that a backup also works while the store accepts no writes. */
const statusWriteMs = 1000

/**
 * With several servers, an interrupted restore is completed only within this time. The others accept writes meanwhile, which a late
 * completion would undo.
 */
const completeWithinMs = 600_000

/** The disk space that a restore needs, as a multiple of the size of the records that it changes. */
const storeOverhead = 4

export class Backup {
  /** Set by daily-backups.ts. */
  scheduleFailure: string | undefined
  readonly #options: BackupOptions
  readonly #migrations: readonly Migration[]
  readonly #pending: PendingRestore
  #restoring = false
  #isClosed = false

  constructor(options: BackupOptions) {
    this.#options = options
    this.#pending = new PendingRestore(options.store)
    this.#migrations = options.migrations ?? migrations
  }

  /** The file and the id of the cluster key. */
  get key(): { file: string; id: string } {
    const { keyFile, seal } = this.#options.store
    return { file: keyFile, id: seal.keyId }
  }

  /** Adopts a new cluster key from its file. Returns the number of records that were resealed with it. */
  async sealAgain(): Promise<number> {
    const { store, tables, logger } = this.#options
    const records = await store.sealAgain()
    await tables.reached(store.revision)
    this.#options.onNewKey()
    if (records > 0)
      logger.info(
        { keyId: store.seal.keyId, records },
        'the cluster key was replaced; the secrets in the store are sealed with the new one',
      )
    return records
  }

  async status(): Promise<BackupStatus> {
    const { scheduleFailure } = this
    return { ...(await readBackupStatus(this.#options.store)), ...(scheduleFailure && { scheduleFailure }) }
  }

  /** Returns an archive of the store as of one revision, and that revision. If `isRecorded`, it counts as the cluster's latest backup. */
  async save(secrets: SavedSecrets = 'sealed', isRecorded = true): Promise<{ archive: Readable; revision: number }> {
    const { store, clock, logger, node } = this.#options
    if (isRecorded)
      await inTime(clock, statusWriteMs, this.#recordBackup(secrets === 'withheld'), () => new Error('timed out')).catch((error: unknown) =>
        logger.warn({ error: messageOf(error) }, 'cannot record whether this backup is complete'),
      )
    const { entries, revision } = await (secrets === 'opened' ? store : store.engine).list('')
    const all = await filterInSlices(entries, ({ key }) => !isOfEveryServer(key))
    for (const entry of (await store.list(everyServer)).entries) all.push(entry)
    if (secrets !== 'opened') all.push(sealedMark)
    const stateBytes = await stateLength(all)
    const meta = {
      // Consul would read a version 1 state as its own and panic, also at every later start. It refuses version 2 and keeps running.
      Version: 2,
      ID: `2-${revision}-${clock.nowMs()}`,
      Index: revision,
      Term: 2,
      Peers: null,
      Configuration: { Servers: [{ Suffrage: 0, ID: node.id, Address: node.address }] },
      ConfigurationIndex: 1,
      Size: stateBytes,
      DataFormat: latestFormat(this.#migrations),
    }
    const contents = { meta: Buffer.from(JSON.stringify(meta)), state: stateOf(all), stateBytes }
    return { archive: pack(contents, clock.nowMs()), revision }
  }

  async #recordBackup(isPartial: boolean): Promise<void> {
    if (isPartial && !(await this.status()).isBackupPartial)
      this.#options.logger.warn('a backup without a management token has sealed secrets; keep a copy of the cluster key')
    await this.#write([
      statusOp(keys.partialBackup(), isPartial && {}),
      statusOp(keys.latestBackup(), { atMs: this.#options.clock.nowMs() }),
    ])
  }

  /**
   * Replaces the store's contents by those of an archive, as far as the caller is authorized. Nothing is changed until the whole archive is
   * read and validated. Returns notes on what was not restored, and what to do about it.
   */
  restore(archive: AsyncIterable<Buffer> | Iterable<Buffer>, { keyProof, ...caller }: RestoreAccess = noAccess): Promise<AdviceText[]> {
    return this.#restore(archive, digest => this.#options.store.seal.isProof(keyProof, digest), caller)
  }

  /**
   * Completes a restore that a crash of this server interrupted; call it at startup. If the restore cannot be completed, the server starts
   * anyway, because the operator may repeat the restore through its API, or the restore may be running at another server.
   */
  async completeRestore(): Promise<void> {
    const { clock, logger, isAlone } = this.#options
    const { unfinishedRestore } = await this.status()
    const started = unfinishedRestore && new Date(unfinishedRestore.startedMs).toISOString()
    try {
      const pending = unfinishedRestore && this.#pending.load()
      if (pending && pending.request.startedMs === unfinishedRestore.startedMs) {
        const { startedMs, hasKey, ...caller } = pending.request
        if (isAlone || Math.abs(clock.nowMs() - startedMs) < completeWithinMs) {
          await this.#restore(pending.archive, () => hasKey, caller, startedMs)
          return logger.warn({ started }, 'completed the restore of a backup that a crash had interrupted')
        }
      }
    } catch (error) {
      logger.error({ error: messageOf(error) }, 'cannot complete the interrupted restore of a backup')
    }
    this.#dropPending()
    if (!unfinishedRestore) return
    logger.error(
      { started },
      'a restore of a backup has not finished, so intentions, tokens and other data may be partly those of the backup and partly the former ones; unless it is still running, repeat it with the same archive: isthmus snapshot restore FILE',
    )
  }

  /**
   * Begins a generation after `seen`, so that the proxies, agents and peers which have seen that one accept this cluster's servers. Returns
   * the new generation.
   */
  async raiseGeneration(seen: number): Promise<number> {
    const { store, tables, clock } = this.#options
    const { entries, revision } = await store.list('')
    const generation = nextGeneration([seen, tables.generation], clock.nowMs())
    await this.#write(lineageWrites([await stateIn(entries, revision)], generation))
    await tables.reached((await store.txn({ ops: [putGeneration(generation)] })).revision)
    return generation
  }

  /** Deletes the reports of rollback-watch.ts. Returns false if there are none. */
  async acknowledgeRollback(): Promise<boolean> {
    const { store, tables } = this.#options
    const { entries } = await store.list(keys.rollback(''))
    if (entries.length === 0) return false
    const compare = entries.map(({ key, modRevision }) => ({ key, modRevision }))
    const { ok, revision } = await store.txn({ compare, ops: entries.map(({ key }) => ({ op: 'delete', key })) })
    if (!ok) throw new MeshError('conflict', advised`a server has just reported more; review it first: ${isthmus`check`}`)
    await tables.reached(revision)
    return true
  }

  /** Marks the shutdown, so that a restore that fails because of it keeps its archive, and is completed at the next start. */
  close(): void {
    this.#isClosed = true
  }

  #dropPending(): void {
    try {
      this.#pending.remove()
    } catch (error) {
      this.#options.logger.warn({ error: messageOf(error) }, 'cannot delete the archive of the last restore')
    }
  }

  /** `resumedMs` is set when this completes an interrupted restore, and is the time at which that restore started. */
  async #restore(
    archive: AsyncIterable<Buffer> | Iterable<Buffer>,
    provesKey: (digest: Buffer) => boolean,
    { isManagement, withDeleted = false, onSaved }: Omit<RestoreAccess, 'keyProof'>,
    resumedMs?: number,
  ): Promise<AdviceText[]> {
    if (this.#restoring) throw new MeshError('conflict', 'a restore is in progress; wait for it to finish')
    this.#restoring = true
    try {
      const { store, clock, logger, node, maxUnpackedBytes } = this.#options
      const state = new StateReader()
      const digest = createHash('sha256')
      const chunks: Buffer[] = []
      const meta = await unpack(digested(archive, digest, chunks), chunk => state.push(chunk), maxUnpackedBytes)
      store.readKeysAgain()
      const hasKey = provesKey(digest.digest())
      const { state: own, others } = splitByServer(await this.#inPresentFormat(state.end(), meta), node.name)
      const { saved: opened, closed, strippedBy } = await openState(own, store.seal, store.secretsOf)
      await tryOut(opened)
      const saved = withMigratedRevocations(opened, this.#options.datacenter)
      this.#refuseBesideOlderServers(saved)
      const finish = this.#options.prepareRestore(await filterInSlices(saved, ({ key }) => isLocal(key)))
      const backupIndex = savedIndex(meta)
      const isTrusted = hasKey || isManagement
      const { entries, revision } = await store.list('')
      const [backup, before] = [await stateIn(saved, backupIndex), await stateIn(entries, revision)]
      const present = await byKey(entries)
      const { unfinishedRestore: unfinished } = await this.status()
      // An unfinished restore has raised the revision, and may have replaced the CA, so its order holds for a repetition.
      const order = (unfinished?.backupIndex === backupIndex && unfinished.order) || orderOf(before, backup)
      const fork = order === 'forked' ? commonCredentials(before, backup) : undefined
      const request = { saved, closed, isTrusted, order, fork, withDeleted, keyFile: store.keyFile }
      // The plan and the disk may refuse the restore, so both are checked before the first write.
      const neededBytes = await this.#demandSpace(saved, present, await planRestore({ ...request, present }))
      const startedMs = resumedMs ?? clock.nowMs()
      if (resumedMs === undefined) {
        await this.#pending
          .save({ startedMs, hasKey, isManagement, withDeleted }, chunks.splice(0))
          .catch((error: unknown) =>
            logger.warn({ error: messageOf(error) }, 'cannot store the archive of this restore; repeat the restore if the server crashes'),
          )
      }
      // An unfinished restore has left a mix of old and restored data, so its copy is the state to return to.
      const copy = unfinished?.copy ?? (onSaved && (await this.#saveReplaced(neededBytes, onSaved)))
      const flag = withDeleted ? ['--with-deleted'] : []
      if (copy)
        onSaved?.(
          advised`The replaced state was saved. To return to it, run on the server's host: ${isthmus`snapshot restore ${copy} ${flag}`}`,
        )
      // Skip past the backup's index, so that the audit record of the restore follows those of the archive.
      await store.txn({ ops: [statusOp(keys.restore(), { startedMs, backupIndex, order, copy })], after: backupIndex })
      await continueIndexes(this.#options, meta)
      if (hasKey) this.#addKeys(meta)
      const { notes, missing, hasCluster } = await this.#replace(request)
      const stored = this.#options.isAlone || !isTrusted ? new Map<string, Saved[]>() : others
      await this.#write(writesOfOtherServers(stored, (await store.list(everyServer)).entries))
      const ofServers = otherServerNotes(saved, before.records, stored)
      notes.push(...ofServers.notes)
      if (ofServers.isPartial) missing.push('the services of other servers')
      if (hasCluster && order !== 'older') {
        const known = isSameCluster(before.records, backup.records) ? [before, backup] : [backup]
        await this.#write(lineageWrites(known, await readGeneration(store)))
      }
      if (strippedBy.size > 0) {
        missing.push('the secrets of checks, queries, auth methods or inline certificates')
        notes.push(
          `Secrets of checks, queries, auth methods or inline certificates were not restored: import the cluster key ${[...strippedBy].join(', ')} and repeat the restore.`,
        )
      }
      await finish()
      await this.#write([
        statusOp(keys.restore(), false),
        statusOp(keys.partialRestore(), missing.length > 0 && { atMs: clock.nowMs(), missing }),
      ])
      // Also log the notes, because not every client shows the response.
      for (const note of notes) logger.warn(plainText(note))
      return notes
    } finally {
      // Drop the archive after a failure, too: the server goes on to accept other writes, which a completion at its next start would undo.
      if (!this.#isClosed) this.#dropPending()
      this.#restoring = false
    }
  }

  /** Returns the disk space that the restore needs on this host, and throws if the disk lacks it. */
  async #demandSpace(saved: readonly Saved[], present: ReadonlyMap<string, Entry>, { replaces }: RestorePlan): Promise<number> {
    const { store, isAlone } = this.#options
    if (!isAlone) return 0
    const isChanged = ({ key, value }: Saved) => !value.equals(present.get(key)?.value ?? Buffer.alloc(0)) && replaces(key)
    const neededBytes = reserveLimits.bytes + storeOverhead * (await stateLength(await filterInSlices(saved, isChanged)))
    const directory = dirname(store.keyFile)
    const lacking = neededBytes - (await freeBytesIn(directory))
    if (lacking <= 0) return neededBytes
    throw refuseState(
      `the disk of ${directory} is too full, and nothing was changed; free ${Math.ceil(lacking / 2 ** 20)} MiB, and repeat it`,
    )
  }

  /** Returns the file, or reports why there is none. It never throws, because a restore is the remedy for a damaged store. */
  async #saveReplaced(reservedBytes: number, onFailure: (note: string) => void): Promise<string | undefined> {
    const { store, clock, logger } = this.#options
    try {
      const archive = await buffer((await this.save('sealed', false)).archive)
      const file = await saveReplacedState(dirname(store.keyFile), archive, clock.nowMs(), reservedBytes)
      logger.info({ file }, 'saved the state that the restore replaces')
      return file
    } catch (error) {
      logger.warn({ error: messageOf(error) }, 'cannot save the state that the restore replaces')
      onFailure(`The replaced state was not saved: ${messageOf(error)}`)
      return undefined
    }
  }

  /** Servers of 0.6.0 would enforce neither the present revocations nor those of the archive against the restored entries. */
  #refuseBesideOlderServers(saved: readonly Saved[]): void {
    const { tables, hasOlderServers } = this.#options
    const isRevoking = ({ key, value }: Saved) => isHistory(key) && (parseRecord(value) as History).revocations?.length
    if (hasOlderServers?.() && (hasOlderRevocations(tables) || saved.some(isRevoking)))
      throw refuseState('it could reopen revoked calls while servers of release 0.6.0 may still run; upgrade them, and wait two minutes')
  }

  #inPresentFormat(saved: readonly Saved[], meta: Buffer): Promise<Saved[]> {
    const { DataFormat: format = firstFormat } = JSON.parse(meta.toString()) as { DataFormat?: number }
    const latest = latestFormat(this.#migrations)
    if (!(format <= latest)) {
      throw refuseState(
        `its data have format ${format}, and this isthmus reads formats up to ${latest}; install the version that saved it, or a newer one`,
      )
    }
    const steps = stepsFrom(format, this.#migrations)
    return mapInSlices(saved, each => {
      const old = { key: ownerKeyOf(each.key), value: each.value }
      const next = migrated(old, steps)
      return next === old ? each : next && { key: each.key.slice(0, -old.key.length) + next.key, value: Buffer.from(next.value) }
    })
  }

  /** Adds the archive's cluster key to the key file, so that later archives of the same cluster can be decrypted, too. */
  #addKeys(meta: Buffer): void {
    const { store } = this.#options
    const text = clusterKeyIn(meta)
    if (text === undefined) return
    addToKeyFile(store.keyFile, parseKeys(text, 'the key in the archive'))
    store.readKeysAgain()
  }

  async #replace(request: Omit<RestoreRequest, 'present'>): Promise<RestorePlan> {
    const { store, clock, logger, datacenter } = this.#options
    const { saved } = request
    let { entries, revision } = await store.list('')
    const present = await byKey(entries)
    const plan = await planRestore({ ...request, present })
    const writesFor = async () => restoreWrites({ plan, saved, present: await byKey(entries), revision, datacenter })
    let writes = await writesFor()
    const former = [saved.find(({ key }) => key === keys.generation()), present.get(keys.generation())].map(generationIn)
    const takeover = plan.isTakeover ? [putGeneration(nextGeneration(former, clock.nowMs()))] : []
    // Write all records of the CA in one transaction, together with the new generation, which tells client agents that this server has
    // taken over.
    await this.#write([...takeover, ...writes.ofCa])
    const finished = new Set<string>()
    while (!(await this.#writeUnlessRevoked(writes.steps, revision, finished))) {
      // Only the config entries and histories are read again, because the plan has not decided about other new records.
      const latest = await store.list('')
      entries = [
        ...(await filterInSlices(entries, each => !isEntryOrHistory(each))),
        ...(await filterInSlices(latest.entries, isEntryOrHistory)),
      ]
      revision = latest.revision
      writes = await writesFor()
    }
    // Write the partition records after their contents, so that a partition appears only when complete, and disappears only when empty.
    await this.#write(writes.ofPartitions)
    // Write the ACL mode last: once it applies, only the tokens of the archive can repeat an interrupted restore.
    await this.#write(writes.ofMode)
    if (plan.isTakeover) logger.warn('this server has taken over the cluster of the backup; stop the former server if it still runs')
    return { ...plan, notes: [...plan.notes, ...writes.notes] }
  }

  /**
   * Returns false if any server has stored a revocation after `revision`, which the steps might undo. `finished` collects the writes that
   * another attempt need not repeat.
   */
  async #writeUnlessRevoked(steps: readonly KeyOp[][], revision: number, finished: Set<string>): Promise<boolean> {
    const { store, tables } = this.#options
    const checkedAt = new Map<string | undefined, number>()
    for (const step of steps) {
      const due = await filterInSlices(step, ({ op, key }) => !finished.has(`${op} ${key}`))
      for (const [partition, ofPartition] of Map.groupBy(due, ({ key }) => placeOf(key)?.partition)) {
        for (const ops of batches(ofPartition)) {
          const unrevoked = noHistoryWritten(checkedAt.get(partition) ?? revision)
          const compare = ops.some(isEntryOrHistory) ? [partition === undefined ? unrevoked : storedCondition(partition, unrevoked)] : []
          const result = await store.txn({ compare, ops, isRestore: true })
          await tables.reached(result.revision)
          if (!result.ok) return false
          if (compare.length > 0) checkedAt.set(partition, result.revision)
          for (const op of ops) if (!isEntryOrHistory(op)) finished.add(`${op.op} ${op.key}`)
        }
      }
    }
    return true
  }

  async #write(ops: readonly Op[]): Promise<void> {
    const { store, tables } = this.#options
    for (const batch of batches(ops)) {
      const { revision } = await store.txn({ ops: batch, isRestore: true })
      await tables.reached(revision)
    }
  }
}

async function stateIn(records: readonly StoredValue[], index: number): Promise<State> {
  return { records: await byKey(await filterInSlices(records, decidesPlan)), index }
}

function statusOp(key: string, status: object | false): Op {
  return status ? { op: 'put', key, value: Buffer.from(JSON.stringify(status)) } : { op: 'delete', key }
}

async function* digested(archive: AsyncIterable<Buffer> | Iterable<Buffer>, digest: Hash, kept: Buffer[]): AsyncGenerator<Buffer> {
  for await (const chunk of archive) {
    digest.update(chunk)
    kept.push(chunk)
    yield chunk
  }
}

/** Validates the entries by loading them into temporary tables. An unreadable entry would break the real tables now and at every start. */
async function tryOut(saved: readonly Saved[]): Promise<void> {
  let handler: WatchHandler
  const tables = await Tables.open({
    revision: 1,
    list: () => Promise.resolve({ entries: [], revision: 1 }),
    watch(_prefix, _after, given) {
      handler = given
      return { close() {} }
    },
  })
  try {
    await forEachInSlices(saved, ({ key, value }) =>
      handler.onBatch({ revision: 2, events: [{ key, value, createRevision: 2, modRevision: 2 }] }),
    )
  } catch (error) {
    throw refuseState(`an entry of state.bin is malformed: ${messageOf(error)}`)
  } finally {
    tables.close()
  }
}
