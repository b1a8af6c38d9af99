/** Keeps a restore from opening calls that the restoring cluster has closed, and names the calls that stay closed. */
import { type AdviceText, advised, isthmus } from '../../../lib/text/advice.ts'
import { entriesIn } from '../../../mesh/access/entry-changes.ts'
import { afterEvent, emptyHistory, type History, restoredHistory, revisedEvents } from '../../../mesh/apply/history.ts'
import type { ConfigEntry } from '../../../mesh/config/config-entry.ts'
import { defaultPartition } from '../../../mesh/names/partition-name.ts'
import type { TrustBundle } from '../../../mesh/peering/peering.ts'
import { revocationsOf } from '../../../mesh/revocation/closed-calls.ts'
import { callKey, type Revocation } from '../../../mesh/revocation/revocation.ts'
import { callText, liftCommand } from '../../../mesh/access/revocation-text.ts'
import { Revocations } from '../../../mesh/revocation/revocations.ts'
import { WrittenAccess } from '../../../mesh/access/written-access.ts'
import { EntrySet } from '../../../mesh/validation/entry-set.ts'
import { keys } from '../catalog/keys.ts'
import { byPartition, keyIn, recordsUnder } from '../catalog/revocation-migration.ts'
import type { StoredValue } from '../store/migration.ts'
import { keyInPartition } from '../store/partition-store.ts'

interface Restore {
  present: readonly StoredValue[]
  saved: readonly StoredValue[]
  replaces: (key: string) => boolean
  datacenter: string
}

export interface KeptRevocations {
  /** The histories that replace those of the archive, by stored key. */
  histories: Map<string, History>
  notes: AdviceText[]
}

const maxNamed = 50

/** Selects the records that `keptRevocations` reads. */
export function decidesRevocations({ key }: StoredValue): boolean {
  return /^(?:config|history|trust-bundle|partitions)\//.test(keyInPartition(key))
}

export function keptRevocations(restore: Restore): KeptRevocations {
  const saved = byPartition(restore.saved)
  const kept: KeptRevocations = { histories: new Map(), notes: [] }
  for (const [partition, present] of byPartition(restore.present)) {
    const { histories, notes } = inPartition(partition, { ...restore, present, saved: saved.get(partition) ?? [] })
    for (const [key, history] of histories) if (!restore.replaces(key)) kept.histories.set(key, history)
    kept.notes.push(...notes)
  }
  if (kept.notes.splice(maxNamed).length > 0)
    kept.notes.push(advised`Stays closed: more calls. "${isthmus`share`}" and "${isthmus`import`}" list the revocations.`)
  return kept
}

function inPartition(partition: string, restore: Restore): KeptRevocations {
  const [present, saved] = [restore.present, restore.saved].map(each => recordsUnder<History>(keys.history(''), each)) as [
    Map<string, History>,
    Map<string, History>,
  ]
  const histories = new Map(Array.from(present, ([key, history]) => [key, restoredHistory(history, saved.get(key))]))
  const accessIn = (records: readonly StoredValue[]) =>
    new WrittenAccess(entriesIn(new EntrySet(recordsUnder<ConfigEntry>('config/', records).values(), partition), restore.datacenter))
  const revocationsIn = (all: Map<string, History>) => new Revocations([...all.values()].flatMap(each => each.revocations ?? []))
  const [backup, own] = [accessIn(restore.saved), revocationsIn(present)]
  const added = reusedNames(restore).flatMap(peer => gainedBy(peer, { present: accessIn(restore.present), backup, revocations: own }))
  for (const event of revisedEvents({ added, removed: [] })) {
    const key = keyIn(partition, keys.history(event.id))
    histories.set(key, afterEvent(histories.get(key) ?? saved.get(key) ?? emptyHistory(event.id), event))
  }
  const flag = partition === defaultPartition ? [] : ['--partition', partition]
  const ofBackup = revocationsIn(saved)
  const notes = backup
    .revokedGrants(new Revocations([...own.all, ...added]))
    .filter(call => !ofBackup.closing(call))
    .take(maxNamed + 1)
    .map(call => advised`Stays closed: ${callText(call)}. To reopen it: ${liftCommand(call, partition, flag)}`)
  return { histories, notes: notes.toArray() }
}

/** Lists the names that another partner has now. */
function reusedNames({ present, saved, replaces }: Restore): string[] {
  const former = recordsUnder<TrustBundle>(keys.trustBundle(''), saved)
  return [...recordsUnder<TrustBundle>(keys.trustBundle(''), present)]
    .filter(([key, { trustDomain }]) => !replaces(key) && former.has(key) && former.get(key)!.trustDomain !== trustDomain)
    .map(([, { peer }]) => peer)
}

/** Revokes the calls that only the backup allows for a reused name, because that access was not meant for the present partner. */
function gainedBy(
  peer: string,
  { present, backup, revocations }: Record<'present' | 'backup', WrittenAccess> & { revocations: Revocations },
): Revocation[] {
  const services = [...new Set([...present.services, ...backup.services])]
  const lifted = (kind: 'share' | 'import') => revocations.ofPeer(kind, peer).flatMap(each => [each, ...(each.except ?? [])])
  const shared = services.flatMap(service => [present, backup].flatMap(each => each.sharedCalls(service, peer, lifted('share'))))
  const imported = backup.importedCalls(peer, present.importedCalls(peer, lifted('import')))
  return [shared, imported].flatMap(all => {
    const calls = [...new Map(all.map(each => [callKey(each), each])).values()].filter(each => !revocations.closing(each))
    const open = calls.filter(each => present.allows(each))
    return revocationsOf({ closed: calls.filter(each => backup.allows(each) && !present.allows(each)), open })
  })
}
