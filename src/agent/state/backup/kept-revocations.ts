/** Keeps a restore from opening calls that the restoring cluster has closed, and names the calls that stay closed. */
import { type AdviceText, advised, isthmus } from '../../../lib/text/advice.ts'
import { callText, liftCommand } from '../../../mesh/access/revocation-text.ts'
import { afterEvent, emptyHistory, type History, restoredHistory, revisedEvents } from '../../../mesh/apply/history.ts'
import { originOfKey } from '../../../mesh/authorization/effective-access.ts'
import { IntentionSource } from '../../../mesh/config/intention-entry.ts'
import { defaultPartition } from '../../../mesh/names/partition-name.ts'
import type { Call, Revocation } from '../../../mesh/revocation/revocation.ts'
import { Revocations } from '../../../mesh/revocation/revocations.ts'
import { requestFlags, requestTermsOf, reshareCommand } from '../../../mesh/sharing/shares.ts'
import { keys } from '../catalog/keys.ts'
import { byPartition, keyIn, recordsUnder } from '../catalog/revocation-migration.ts'
import type { StoredValue } from '../store/migration.ts'
import { keyInPartition } from '../store/partition-store.ts'
import { accessIn, changedPartners, type PartitionRestore, type Side } from './changed-partners.ts'
import { partitionIn } from './credentials.ts'
import { isPartition, partitionOfKey } from './restored-partitions.ts'

/** Each list has the records that `decidesRevocations` selects. */
interface Restore {
  present: readonly StoredValue[]
  saved: readonly StoredValue[]
  /** The records after a restore that only follows its plan. */
  restored: readonly StoredValue[]
  /** False for a partition that the restore leaves alone or deletes. */
  isRestored: (partition: string) => boolean
  datacenter: string
  revision: number
}

export interface KeptRevocations {
  /** The records to store instead of the restored ones, by stored key. An undefined value deletes its record. */
  records: Map<string, object | undefined>
  notes: AdviceText[]
}

const maxNamed = 50

export function decidesRevocations({ key }: { key: string }): boolean {
  return /^(?:(?:config|history|departure|peering|trust-bundle|partitions)\/|exists$)/.test(keyInPartition(key))
}

export function keptRevocations(restore: Restore): KeptRevocations {
  const [present, saved, restored] = [sidesOf(restore.present), sidesOf(restore.saved), sidesOf(restore.restored)]
  const kept: KeptRevocations = { records: new Map(), notes: [] }
  for (const partition of byPartition(restore.present).keys().filter(restore.isRestored)) {
    const sides = { present: present(partition), saved: saved(partition), restored: restored(partition) }
    const { records, notes } = inPartition({ ...restore, ...sides, partition })
    for (const [key, record] of records) kept.records.set(key, record)
    kept.notes.push(...notes)
  }
  if (kept.notes.splice(maxNamed).length > 0)
    kept.notes.push(advised`Stays closed: more calls. "${isthmus`share`}" and "${isthmus`import`}" list the revocations.`)
  return kept
}

/** Returns a function that selects one partition's view of the records. */
function sidesOf(all: readonly StoredValue[]): (partition: string) => Side {
  const byKey = (records: readonly StoredValue[]) => new Map(records.map(each => [each.key, each]))
  const [whole, grouped] = [byKey(all), byPartition(all)]
  const names = all.flatMap(({ key }) => (isPartition(key) ? partitionOfKey(key)! : []))
  const identities = names.flatMap(name => (partitionIn(whole, name) ? [[name, partitionIn(whole, name)!] as const] : []))
  return own => ({ records: byKey(grouped.get(own) ?? []), partitions: new Map(identities.filter(([name]) => name !== own)) })
}

function inPartition(restore: Omit<PartitionRestore, 'revocations'>): KeptRevocations {
  const { partition } = restore
  const historiesIn = ({ records }: Side) =>
    recordsUnder<History>(
      keys.history(''),
      Array.from(records, ([key, { value }]) => ({ key, value })),
    )
  const revocationsIn = (all: Map<string, History>) => new Revocations([...all.values()].flatMap(each => each.revocations ?? []))
  const [present, saved] = [historiesIn(restore.present), historiesIn(restore.saved)]
  const histories = new Map(Array.from(present, ([key, history]) => [key, restoredHistory(history, saved.get(key))]))
  const [own, ofBackup] = [revocationsIn(present), revocationsIn(saved)]
  const { records, newcomers, withheld, returned } = changedPartners({ ...restore, revocations: own })
  for (const event of revisedEvents({ added: [...withheld, ...returned], removed: [] })) {
    const key = keyIn(partition, keys.history(event.id))
    histories.set(key, afterEvent(histories.get(key) ?? saved.get(key) ?? emptyHistory(event.id), event))
  }

  const flag = partition === defaultPartition ? [] : ['--partition', partition]
  // An earlier restore may have withheld the call. A lift would still open it on the terms of another partner.
  const ofNewcomers = new Revocations([...withheld, ...own.all.filter(each => newcomers.includes(each.peer))])
  const noteOf = (call: Call) => {
    const [revocation, origin] = [ofNewcomers.closing(call), originOfKey(call.peer)]
    if (!revocation) return advised`Stays closed: ${callText(call)}. To reopen it: ${liftCommand(call, partition, flag)}`
    const cause = `Withheld: ${callText(call)}, because the backup is older than the present ${origin.peer ?? `partition ${origin.partition}`}.`
    const terms = origin.peer && requestFlagsOf(revocation)
    if (!terms) return advised`${cause} To open it on the backup's terms: ${liftCommand(call, partition, flag)}`
    const caller = { name: call.caller, peer: origin.peer! }
    return advised`${cause} To share it on the terms that it had: ${reshareCommand(call.service, caller, revocation, [...terms, ...flag])}`
  }
  const notes = accessIn(restore.restored.records, restore)
    .revokedGrants(new Revocations([...own.all, ...withheld, ...returned]))
    .filter(call => !ofBackup.closing(call))
    .take(maxNamed + 1)
    .map(noteOf)
  return { records: new Map([...records, ...histories]), notes: notes.toArray() }
}

/**
 * Returns the flags of `share` for the paths and methods of a revoked share, because the restored entry would otherwise decide them.
 * Undefined if the share had no restrictions, or if flags cannot express them.
 */
function requestFlagsOf({ former }: Revocation): string[] | undefined {
  const terms = typeof former === 'object' ? requestTermsOf(IntentionSource.parse({ permissions: former.permissions })) : undefined
  return terms && requestFlags(terms)
}
