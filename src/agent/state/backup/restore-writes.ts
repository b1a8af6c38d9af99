/** Computes the writes of a restore, by which the present records become those that its plan takes from the archive. */
import type { AdviceText } from '../../../lib/text/advice.ts'
import { filterInSlices, forEachInSlices, mapInSlices } from '../../../lib/time/slices.ts'
import { keys } from '../catalog/keys.ts'
import { keyInPartition } from '../store/partition-store.ts'
import type { Entry, KeyOp } from '../store/store.ts'
import { addAddressGaps } from './address-gap.ts'
import { decidesRevocations, keptRevocations } from './kept-revocations.ts'
import { isCa, isHistory, isPartition, type RestorePlan } from './restore-plan.ts'
import { restoredApp } from './restored-apps.ts'
import type { Saved } from './saved-state.ts'

interface Restore {
  plan: RestorePlan
  saved: readonly Saved[]
  present: ReadonlyMap<string, Entry>
  datacenter: string
}

interface RestoreWrites {
  ofCa: KeyOp[]
  ofPartitions: KeyOp[]
  ofMode: KeyOp[]
  /** The writes of all other records, in their order. */
  steps: KeyOp[][]
  notes: AdviceText[]
}

export const isEntryOrHistory = ({ key }: { key: string }) => isHistory(key) || keyInPartition(key).startsWith('config/')

export async function restoreWrites({
  plan: { replaces, takes, isTakeover },
  saved,
  present,
  datacenter,
}: Restore): Promise<RestoreWrites> {
  const inArchive = await byKey(saved)
  const wanted = new Map<string, Buffer>()
  await forEachInSlices(saved, ({ key, value }) => (isHistory(key) || (replaces(key) && takes(key))) && wanted.set(key, value))
  if (isTakeover) addAddressGaps(wanted)
  const [own, ofBackup] = [await filterInSlices(present.values(), decidesRevocations), await filterInSlices(saved, decidesRevocations)]
  const kept = keptRevocations({ present: own, saved: ofBackup, replaces, datacenter })
  for (const [key, history] of kept.histories) wanted.set(key, Buffer.from(JSON.stringify(history)))
  const notes = [...kept.notes]
  const ofApps = new Map<string, KeyOp[]>()
  for (const { records, together, note } of await mapInSlices(present.keys(), key => restoredApp(key, present, inArchive))) {
    for (const [key, value] of records) wanted.set(key, value)
    // The instances of one app share their config entries, and so their transaction.
    const ops = together.map(key => ofApps.get(key)).find(Boolean) ?? []
    for (const key of together) ofApps.set(key, ops)
    if (note) notes.push(note)
  }
  const [ofCa, ofPartitions, ofMode, closing, others]: [KeyOp[], KeyOp[], KeyOp[], KeyOp[], KeyOp[]] = [[], [], [], [], []]
  const opsForRest = (key: string) => ofApps.get(key) ?? (isHistory(key) ? closing : others)
  const opsFor = (key: string) => (isCa(key) ? ofCa : isPartition(key) ? ofPartitions : key === keys.aclMode() ? ofMode : opsForRest(key))
  await forEachInSlices(present.keys(), key => {
    if (!wanted.has(key) && replaces(key)) opsFor(key).push({ op: 'delete', key })
  })
  await forEachInSlices(wanted, ([key, value]) => {
    if (!value.equals(present.get(key)?.value ?? Buffer.alloc(0)))
      opsFor(key).push({ op: 'put', key, value: withoutImportDigest(key, value) })
  })
  // The revocations precede the entries that grant their calls.
  return { ofCa, ofPartitions, ofMode, steps: [closing, ...new Set(ofApps.values()), others], notes }
}

export async function byKey<T extends { key: string }>(records: readonly T[]): Promise<Map<string, T>> {
  const found = new Map<string, T>()
  await forEachInSlices(records, each => found.set(each.key, each))
  return found
}

/**
 * A peer may update an imported instance during the restore, which would then pair it with the backup's digest, and it would never be
 * corrected. Without a digest, the service is written anew when the peer next sends it.
 */
function withoutImportDigest(key: string, value: Buffer): Buffer {
  if (!keyInPartition(key).startsWith('imported/')) return value
  return Buffer.from(JSON.stringify({ ...(JSON.parse(value.toString()) as object), digest: '' }))
}
