/** Reads and writes the record of a host under a lease. The servers store the record, so that a backup holds it together with the shares. */
import { setTimeout as delay } from 'node:timers/promises'
import { MeshError } from '../../../lib/errors.ts'
import { KeyedMutex } from '../../../lib/keyed-mutex.ts'
import { isSameName } from '../../../mesh/names/service-name.ts'
import { Applied, type AppliedEntry, appliedPath } from '../../../mesh/apply/applied-files.ts'
import type { OwnApi } from './own-api.ts'

const leaseMs = 60_000
const heartbeatMs = 2000
const pollMs = 250
/** A run whose record is unchanged for this many polls has crashed. A pause of this process or of the servers counts as only one poll. */
const maxSilentPolls = 8000 / pollMs

export interface OpenRecord {
  applied: Applied
  /** The records of the other hosts, removed ones included, from a moment at which none of them was applying its files. */
  others: AppliedEntry[]
  save(): Promise<void>
  /**
   * Saves the record with an edit, by a request that stores it in the transaction of another change. `applied` gets the edit only if that
   * succeeds. If the request fails although it was stored, every later write fails, so the run cannot save a record without the edit.
   */
  saveWith<T>(edit: (applied: Applied) => void, send: (entry: AppliedEntry) => Promise<{ index: number; result: T }>): Promise<T>
  /** Saves only if the lease needs that. */
  renew(): Promise<void>
}

export interface RecordOptions {
  node: string
  /** A dry run saves nothing. */
  isDryRun?: boolean | undefined
  signal: AbortSignal
}

/** Runs `work` while no other process applies the files of a host, and then saves the record. */
export async function withRecord<T>(
  api: OwnApi,
  { node, isDryRun, signal }: RecordOptions,
  work: (record: OpenRecord) => Promise<T>,
): Promise<T> {
  let index = 0
  let writtenAtMs = 0
  // Each write needs the index of the previous one, and a heartbeat may coincide with a step.
  const writes = new KeyedMutex()
  const write = (leaseEndMs = Date.now() + leaseMs) =>
    writes.run(node, async () => {
      Object.assign(record.applied, { leaseEndMs, hasHeartbeat: true })
      if (!isDryRun) index = await api('PUT', appliedPath, { node, applied: record.applied, index })
      writtenAtMs = performance.now()
    })
  const record: OpenRecord = {
    applied: Applied.parse({}),
    others: [],
    save: () => write(),
    saveWith: (edit, send) =>
      writes.run(node, async () => {
        const [applied, sentAtMs] = [{ ...structuredClone(record.applied), leaseEndMs: Date.now() + leaseMs }, performance.now()]
        edit(applied)
        const reply = await send({ node, applied, index })
        edit(record.applied)
        index = reply.index
        writtenAtMs = sentAtMs
        return reply.result
      }),
    renew: async () => (performance.now() - writtenAtMs >= heartbeatMs ? write() : undefined),
  }
  const silentPolls = new Map<string, number>()
  const hasCrashed = (entry: AppliedEntry) => {
    const version = `${entry.index} ${entry.node}`
    silentPolls.set(version, (silentPolls.get(version) ?? 0) + 1)
    return silentPolls.get(version)! > maxSilentPolls
  }
  const acquire = async () => {
    const entries = await api('GET', appliedPath)
    // Another host's run records an item before it opens it, which would look like a revocation.
    const running = isDryRun ? [] : entries.filter(hasLease)
    // If the run has only stalled, this write makes its next one fail, and so stops it.
    for (const entry of running.filter(hasCrashed))
      await api('PUT', appliedPath, { ...entry, applied: { ...entry.applied, leaseEndMs: 0 } })
    if (running.length > 0) return false
    const own = entries.find(each => isSameName(each.node, node))
    index = own?.index ?? 0
    record.applied = Applied.parse(own?.applied ?? {})
    record.others = entries.filter(each => each !== own)
    await write()
    return true
  }
  for (const beganMs = performance.now(); !(await acquire().catch(falseIfConflict)); await delay(pollMs))
    if (signal.aborted || performance.now() - beganMs > leaseMs + 5000)
      throw new MeshError('conflict', 'Another process applies the file. Repeat this command.')
  // If a heartbeat fails, the run's next write reports the cause.
  const heartbeat = setInterval(() => writes.isLocked(node) || record.renew().catch(() => {}), heartbeatMs / 2)
  return work(record).finally(() => {
    clearInterval(heartbeat)
    return write(0)
  })
}

function hasLease({ applied }: AppliedEntry): boolean {
  return applied.leaseEndMs > Date.now()
}

function falseIfConflict(error: unknown): false {
  if (error instanceof MeshError && error.code === 'conflict') return false
  throw error
}
