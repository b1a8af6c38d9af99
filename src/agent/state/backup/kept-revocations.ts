/** Edits the config entries of a backup so that they open no call that the restoring cluster has revoked (mesh/access/keep-closed.ts). */
import { type AdviceText, advised, isthmus } from '../../../lib/text/advice.ts'
import { type ClosedCall, closedCallText, keepClosed, liftCommand } from '../../../mesh/access/keep-closed.ts'
import { type Change, type Entries, entriesIn, type Mark, revocationsIn, withChanges } from '../../../mesh/access/revocations.ts'
import type { History } from '../../../mesh/apply/history.ts'
import { sourcesFrom } from '../../../mesh/authorization/effective-access.ts'
import type { ConfigEntry } from '../../../mesh/config/config-entry.ts'
import { defaultPartition } from '../../../mesh/names/partition-name.ts'
import { remainingText, requestTermsOf } from '../../../mesh/sharing/shares.ts'
import { configEntryName } from '../../../mesh/validation/config-entry-check.ts'
import { EntrySet } from '../../../mesh/validation/entry-set.ts'
import { keys } from '../catalog/keys.ts'
import type { TrustBundle } from '../../../mesh/peering/peering.ts'
import { parseRecord } from '../store/large-records.ts'
import { keyInPartition, placeOf, storedKey } from '../store/partition-store.ts'

interface Stored {
  key: string
  value: Uint8Array
}

interface Restore {
  present: readonly Stored[]
  saved: readonly Stored[]
  replaces: (key: string) => boolean
  datacenter: string
}

export interface KeptRevocations {
  /** The entries that replace those of the archive, by stored key. An entry that must not exist is undefined. */
  entries: Map<string, ConfigEntry | undefined>
  notes: AdviceText[]
}

const maxNamed = 50

/** Selects the records that `keptRevocations` reads. */
export function decidesRevocations({ key }: Stored): boolean {
  return /^(?:config|history|trust-bundle|partitions)\//.test(keyInPartition(key))
}

export function keptRevocations(restore: Restore): KeptRevocations {
  const partitionOf = ({ key }: Stored) => placeOf(key)?.partition ?? defaultPartition
  const [present, saved] = [Map.groupBy(restore.present, partitionOf), Map.groupBy(restore.saved, partitionOf)]
  const remains = (partition: string) =>
    partition === defaultPartition || restore.saved.some(({ key }) => key === keys.partition(partition))
  const kept: KeptRevocations = { entries: new Map(), notes: [] }
  for (const [partition, records] of present) {
    if (!remains(partition)) continue
    const { edited, notes } = inPartition(partition, { ...restore, present: records, saved: saved.get(partition) ?? [] })
    for (const { kind, name, entry } of edited) {
      const key = keys.configEntry(kind, name)
      kept.entries.set(partition === defaultPartition ? key : storedKey(partition, key), entry)
    }
    kept.notes.push(...notes)
  }
  const omitted = kept.notes.splice(maxNamed).length
  if (omitted > 0) kept.notes.push(advised`Stays closed: ${String(omitted)} more calls. To see their revocations: ${isthmus`audit`}`)
  return kept
}

function inPartition(partition: string, restore: Restore): { edited: Change[]; notes: AdviceText[] } {
  const set = new EntrySet(recordsUnder<ConfigEntry>('config/', restore.present).values(), partition)
  const before = entriesIn(set, restore.datacenter)
  const given = changedEntries(restore)
  const revocations = new Map([
    ...revocationsIn(recordsUnder<History>(keys.history(''), restore.present).values()),
    ...otherPartners(restore),
  ])
  const { changes, calls } = keepClosed(before, given, revocations)
  const backup = withChanges(before, given)
  return {
    edited: changes.filter((each, at) => each !== given[at]),
    notes: [...new Map(calls.map(call => [closedCallText(call), call])).values()].map(call => noteOf(call, backup)),
  }
}

function recordsUnder<T>(prefix: string, records: readonly Stored[]): Map<string, T> {
  return new Map(records.flatMap(({ key, value }) => (keyInPartition(key).startsWith(prefix) ? [[key, parseRecord(value) as T]] : [])))
}

function changedEntries({ present, saved, replaces }: Restore): Change[] {
  const [before, after] = [recordsUnder<ConfigEntry>('config/', present), recordsUnder<ConfigEntry>('config/', saved)]
  return [...new Map([...before, ...after])]
    .filter(([key]) => replaces(key))
    .map(([key, entry]) => ({ kind: entry.kind, name: configEntryName(entry), entry: after.get(key) }))
}

/** Returns marks for the names that another partner has now. The access of the backup was not meant for it. */
function otherPartners({ present, saved, replaces }: Restore): [peer: string, marks: Mark[]][] {
  const former = recordsUnder<TrustBundle>(keys.trustBundle(''), saved)
  return [...recordsUnder<TrustBundle>(keys.trustBundle(''), present)]
    .filter(([key, { trustDomain }]) => !replaces(key) && former.has(key) && former.get(key)!.trustDomain !== trustDomain)
    .map(([, { peer }]) => [peer, (['share', 'import'] as const).map(kind => ({ kind, service: '*', peer, caller: '*', isRevoked: true }))])
}

function noteOf(call: ClosedCall, backup: Entries): AdviceText {
  const { partition } = backup
  const flag = partition === defaultPartition ? [] : ['--partition', partition]
  const [text, { kind, service, peer, caller }] = [`Stays closed: ${closedCallText(call)}.`, call]
  const sources = kind === 'share' && peer ? sourcesFrom(backup.get('service-intentions', service), { peer }) : []
  const source = sources.find(each => each.name === caller)
  const terms = source && !source.limits && requestTermsOf(source)
  if (!terms) {
    const verb = kind === 'import' ? 'To reopen it' : 'To reopen it, run this, and repeat the restore'
    return advised`${text} ${verb}: ${liftCommand(call, partition, flag)}`
  }
  const flags = [
    ...terms.paths.flatMap(path => ['--path', path]),
    ...terms.methods.flatMap(method => ['--method', method]),
    ...(source.expiresAt ? ['--for', remainingText(source, Date.now())] : []),
    ...flag,
  ]
  return advised`${text} To reopen it: ${isthmus`share ${service} --with ${`${caller}@${peer}`} ${flags}`}`
}
