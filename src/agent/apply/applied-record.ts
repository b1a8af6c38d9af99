/** Reads and writes the record of a host under a lease. The servers store the record, so that a backup holds it together with the shares. */
import { setTimeout as delay } from 'node:timers/promises'
import { MeshError } from '../../lib/errors.ts'
import { isSameName } from '../../mesh/names/service-name.ts'
import { Applied, type AppliedEntry, appliedPath } from '../../mesh/records/applied-files.ts'
import type { OwnApi } from './own-api.ts'

/** A run that has not written for this long counts as dead. */
const leaseMs = 60_000
const pollMs = 250

export interface OpenRecord {
  applied: Applied
  /** The records of the other hosts, removed ones included, from a moment at which none of them was applying its files. */
  others: AppliedEntry[]
  save(): Promise<void>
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
  const read = async () => {
    const entries = await api<AppliedEntry[]>('GET', appliedPath)
    const own = entries.find(each => isSameName(each.node, node))
    index = own?.index ?? 0
    record.applied = Applied.parse(own?.applied ?? {})
    record.others = entries.filter(each => each !== own)
  }
  const write = async (leaseEndMs = Date.now() + leaseMs) => {
    record.applied.leaseEndMs = leaseEndMs
    if (isDryRun) return
    index = await api<number>('PUT', appliedPath, { node, applied: record.applied, index })
  }
  const record: OpenRecord = {
    applied: Applied.parse({}),
    others: [],
    save: () => write(),
    renew: async () => (record.applied.leaseEndMs - Date.now() < leaseMs * 0.9 ? write() : undefined),
  }
  const acquire = async () => {
    await read()
    // Another host's run records an item before it opens it, which would look like a revocation.
    const leases = [record, ...record.others].map(each => each.applied.leaseEndMs - Date.now())
    if (!isDryRun && leases.some(leftMs => leftMs > 0 && leftMs <= leaseMs)) return false
    return write().then(
      () => true,
      (error: unknown) => (error instanceof MeshError && error.code === 'conflict' ? false : Promise.reject(error)),
    )
  }
  for (const beganMs = performance.now(); !(await acquire()); await delay(pollMs))
    if (signal.aborted || performance.now() - beganMs > leaseMs + 5000)
      throw new MeshError('conflict', 'Another process applies the file. Repeat this command.')
  return work(record).finally(() => write(0))
}
