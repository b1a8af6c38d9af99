/** Computes the writes of a restore, by which the present records become those that its plan takes from the archive. */
import type { AdviceText } from '../../../lib/text/advice.ts'
import { filterInSlices, forEachInSlices, mapInSlices } from '../../../lib/time/slices.ts'
import { withoutPartition } from '../../../mesh/access/partition-removal.ts'
import { type History, restoredHistory } from '../../../mesh/apply/history.ts'
import type { ConfigEntry } from '../../../mesh/config/config-entry.ts'
import type { TrustBundle } from '../../../mesh/peering/peering.ts'
import { clusterIdentity, outlivingPrefixes } from '../catalog/departures.ts'
import { keys } from '../catalog/keys.ts'
import { parseRecord } from '../store/large-records.ts'
import type { StoredValue } from '../store/migration.ts'
import { keyInPartition, storedKey } from '../store/partition-store.ts'
import type { Entry, KeyOp } from '../store/store.ts'
import { addAddressGaps } from './address-gap.ts'
import { isOfFormerHolder, partitionIn, recordAt, type Records } from './credentials.ts'
import { decidesRevocations, keptRevocations } from './kept-revocations.ts'
import { isCa, isHistory, type RestorePlan } from './restore-plan.ts'
import { restoredApp } from './restored-apps.ts'
import { isPartition, partitionOfKey } from './restored-partitions.ts'
import type { Saved } from './saved-state.ts'

interface Restore {
  plan: RestorePlan
  saved: readonly Saved[]
  present: ReadonlyMap<string, Entry>
  revision: number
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

const isEntry = (key: string) => keyInPartition(key).startsWith('config/')
const isBundle = (key: string) => keyInPartition(key).startsWith(keys.trustBundle(''))
const holderIn = (bundle: Uint8Array) => clusterIdentity(parseRecord(bundle) as TrustBundle)
const isOutliving = (key: string) => outlivingPrefixes.some(prefix => keyInPartition(key).startsWith(prefix))
export const isEntryOrHistory = ({ key }: { key: string }) => isHistory(key) || isEntry(key)

export async function restoreWrites({ plan, saved, present, revision, datacenter }: Restore): Promise<RestoreWrites> {
  const { replaces, takes } = plan
  const inArchive = await byKey(saved)
  const wanted = new Map<string, Buffer>()
  const want = (key: string, record: object | undefined) =>
    record ? wanted.set(key, Buffer.from(JSON.stringify(record))) : wanted.delete(key)
  await forEachInSlices(saved, ({ key, value }) => {
    if (!takes(key) || !(isHistory(key) || replaces(key))) return
    wanted.set(key, value)
    if (!isEntry(key) || plan.omittedPartitions.length === 0) return
    const entry = parseRecord(value) as ConfigEntry
    const rest = plan.omittedPartitions.reduce<ConfigEntry | undefined>((each, name) => each && withoutPartition(each, name), entry)
    if (rest !== entry) want(key, rest)
  })
  if (plan.isTakeover) addAddressGaps(wanted)

  // A partition that the restore deletes may have revocations that the backup does not know.
  for (const { key, value } of await filterInSlices(present.values(), each => isOutliving(each.key) && replaces(each.key))) {
    const name = partitionOfKey(key)
    const identity = name && !plan.restoresPartition(name) && partitionIn(present, name)
    if (!identity) continue
    const keptKey = keys.ofRemovedPartition(identity, keyInPartition(key))
    const record = parseRecord(value) as History
    want(keptKey, isHistory(key) ? restoredHistory(record, recordAt(inArchive, keptKey)) : record)
  }
  const returning = await recordsOfReturningPartitions(present, inArchive, takes)
  for (const { key, value } of returning) wanted.set(key, Buffer.from(value))
  const own = [...(await filterInSlices(present.values(), decidesRevocations)), ...returning]
  const restored = [
    ...own.filter(({ key }) => !wanted.has(key) && !replaces(key)),
    ...(await mapInSlices(wanted, ([key, value]) => (decidesRevocations({ key }) ? { key, value } : undefined))),
  ]
  const ofBackup = await filterInSlices(saved, decidesRevocations)
  const kept = keptRevocations({ present: own, saved: ofBackup, restored, isRestored: plan.restoresPartition, datacenter, revision })
  for (const [key, record] of kept.records) want(key, record)

  const notes = [...kept.notes]
  const ofApps = new Map<string, KeyOp[]>()
  const appAt = (key: string) => (takes(key) ? restoredApp(key, present, inArchive) : undefined)
  for (const { records, together, note } of await mapInSlices(present.keys(), appAt)) {
    for (const [key, value] of records) wanted.set(key, value)
    // The instances of one app share their config entries, and so their transaction.
    const ops = together.map(key => ofApps.get(key)).find(Boolean) ?? []
    for (const key of together) ofApps.set(key, ops)
    if (note) notes.push(note)
  }

  const [ofCa, ofPartitions, ofMode]: [KeyOp[], KeyOp[], KeyOp[]] = [[], [], []]
  const [closing, leaving, others, arriving]: [KeyOp[], KeyOp[], KeyOp[], KeyOp[]] = [[], [], [], []]
  const opsForRest = (key: string) => ofApps.get(key) ?? (isHistory(key) || isOfFormerHolder(key) ? closing : others)
  const opsFor = (key: string) => (isCa(key) ? ofCa : isPartition(key) ? ofPartitions : key === keys.aclMode() ? ofMode : opsForRest(key))
  await forEachInSlices(present.keys(), key => {
    if (!wanted.has(key) && replaces(key)) (isBundle(key) ? leaving : opsFor(key)).push({ op: 'delete', key })
  })
  await forEachInSlices(wanted, ([key, value]) => {
    if (value.equals(present.get(key)?.value ?? Buffer.alloc(0))) return
    if (isBundle(key) && present.has(key) && holderIn(present.get(key)!.value) !== holderIn(value)) leaving.push({ op: 'delete', key })
    const ops = isBundle(key) ? arriving : opsFor(key)
    ops.push({ op: 'put', key, value: withoutImportDigest(key, value) })
  })
  // The revocations precede the entries that grant their calls. A partner is trusted only while the entries are those that are meant for it.
  return { ofCa, ofPartitions, ofMode, steps: [closing, leaving, ...new Set(ofApps.values()), others, arriving], notes }
}

/** Returns the records that have outlived a partition which the restore brings back, under their former keys. */
async function recordsOfReturningPartitions(present: Records, saved: Records, takes: RestorePlan['takes']): Promise<StoredValue[]> {
  const returning = await filterInSlices(saved.keys(), key => isPartition(key) && takes(key) && !present.has(key))
  const outliving = await filterInSlices(present, ([key]) => key.startsWith(keys.removedPartitions()))
  return returning.flatMap(partitionKey => {
    const name = partitionOfKey(partitionKey)!
    const prefix = keys.ofRemovedPartition(partitionIn(saved, name)!, '')
    return outliving.flatMap(([key, { value }]) =>
      key.startsWith(prefix) ? { key: storedKey(name, key.slice(prefix.length)), value } : [],
    )
  })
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
