/**
 * Applies the rule that a partner is its cluster, and not its name, to the restore of one partition. Config entries and revocations name
 * peers and partitions, but a name may have changed hands since the backup:
 *
 * - A partner that the backup does not know by its name gains nothing from the backup's entries.
 * - A partner that returns gets the revocations that were made for it since the backup, under any name.
 * - The shares of a partner that does not return stay reserved for it, so that any other cluster of its name is held.
 */
import { isSameJson } from '../../../lib/collections/same-json.ts'
import { entriesIn } from '../../../mesh/access/entry-changes.ts'
import { WrittenAccess } from '../../../mesh/access/written-access.ts'
import { originKey, originOfKey } from '../../../mesh/authorization/effective-access.ts'
import type { ConfigEntry } from '../../../mesh/config/config-entry.ts'
import type { StoredPeering, TrustBundle } from '../../../mesh/peering/peering.ts'
import { revocationsOf } from '../../../mesh/revocation/closed-calls.ts'
import { type Call, callKey, type Calls, type Revocation } from '../../../mesh/revocation/revocation.ts'
import type { Revocations } from '../../../mesh/revocation/revocations.ts'
import { EntrySet } from '../../../mesh/validation/entry-set.ts'
import { clusterIdentity, type Departure, type FormerPeer, revocationsNaming } from '../catalog/departures.ts'
import { keys } from '../catalog/keys.ts'
import { keyIn } from '../catalog/revocation-migration.ts'
import { parseRecord } from '../store/large-records.ts'
import { keyInPartition } from '../store/partition-store.ts'
import { openPeeringAt, recordAt, type Records } from './credentials.ts'

/** The store before the restore, the backup, or the store after the restore. */
export interface Side {
  /** The records of one partition, by stored key. */
  records: Records
  /** The identity of each other partition, by name. */
  partitions: ReadonlyMap<string, string>
}

export interface PartitionRestore {
  partition: string
  datacenter: string
  present: Side
  saved: Side
  restored: Side
  /** The revocations before the restore. */
  revocations: Revocations
  revision: number
}

export interface ChangedPartners {
  /** The records to store instead of the restored ones. An undefined value deletes its record. */
  records: Map<string, object | undefined>
  /** The revocations that keep the backup's access from partners for which it was not meant. */
  withheld: Revocation[]
  /** The partners that the backup does not know by their names. */
  newcomers: string[]
  /** The revocations of returning partners. */
  returned: Revocation[]
}

function listOf<T>(records: Records, prefix: string): [key: string, record: T][] {
  return [...records].flatMap(([key, { value }]) => (keyInPartition(key).startsWith(prefix) ? [[key, parseRecord(value) as T]] : []))
}

/** Returns the identity behind each name that can call, by its `originKey`. */
function holdersIn({ records, partitions }: Side): Map<string, string> {
  return new Map([
    ...listOf<TrustBundle>(records, keys.trustBundle('')).map(([, bundle]) => [bundle.peer, clusterIdentity(bundle)] as const),
    ...Array.from(partitions, ([partition, identity]) => [originKey({ partition }), identity] as const),
  ])
}

export function accessIn(records: Records, { partition, datacenter }: Pick<PartitionRestore, 'partition' | 'datacenter'>): WrittenAccess {
  const entries = listOf<ConfigEntry>(records, 'config/').map(([, entry]) => entry)
  return new WrittenAccess(entriesIn(new EntrySet(entries, partition), datacenter))
}

export function changedPartners(restore: PartitionRestore): ChangedPartners {
  const { present, saved, restored, revocations, revision } = restore
  const stored = (key: string) => keyIn(restore.partition, key)
  const [before, inBackup, after] = [holdersIn(present), holdersIn(saved), holdersIn(restored)]
  const records = new Map<string, object | undefined>()

  const departures = new Map(listOf<Departure>(present.records, keys.departures()))
  for (const [origin, holder] of before) {
    if (after.get(origin) === holder) continue
    const departure: Departure = {
      holder,
      revision,
      revocations: revocationsNaming(origin, revocations),
      guest: recordAt<StoredPeering>(present.records, stored(keys.peering(origin)))?.guest,
      certificates: recordAt<TrustBundle>(present.records, stored(keys.trustBundle(origin)))?.revocations,
    }
    const key = stored(keys.departure(origin, holder))
    departures.set(key, departure)
    records.set(key, departure)
  }
  const sinceBackup = [...departures].flatMap(([key, each]) =>
    each.revision === recordAt<Departure>(saved.records, key)?.revision ? [] : each,
  )
  const byHolder = Map.groupBy(
    sinceBackup.sort((a, b) => a.revision - b.revision),
    each => each.holder,
  )

  const returned: Revocation[] = []
  for (const [origin, holder] of inBackup) {
    const [peeringKey, bundleKey] = [stored(keys.peering(origin)), stored(keys.trustBundle(origin))]
    const bundle = recordAt<TrustBundle>(saved.records, bundleKey)
    if (bundle && !after.has(origin)) {
      const { trustDomain, exportedPartition } = bundle
      records.set(stored(keys.formerPeer(origin)), { cluster: { trustDomain, exportedPartition } } satisfies FormerPeer)
    }
    if (after.get(origin) !== holder || before.get(origin) === holder) continue
    for (const { revocations: revoked, guest, certificates } of byHolder.get(holder) ?? []) {
      returned.push(...revoked.map(each => renamed(each, origin)))
      if (guest) records.set(peeringKey, { ...recordAt<StoredPeering>(saved.records, peeringKey), guest })
      if (certificates) records.set(bundleKey, { ...bundle, revocations: certificates })
    }
  }

  const newcomers = [...after.keys()].filter(origin => after.get(origin) !== inBackup.get(origin))
  // A peering without a trust bundle cannot call yet, but local services may call it as soon as it connects.
  const waiting = listOf<StoredPeering>(restored.records, keys.peering('')).flatMap(([key, { id, name }]) =>
    after.has(name) || openPeeringAt(saved.records, key)?.id === id ? [] : name,
  )
  const newPeers = [...newcomers.filter(origin => originOfKey(origin).peer), ...waiting]
  const entries = new Map(restored.records)
  for (const peer of newPeers) {
    const key = stored(keys.configEntry('imported-services', peer))
    const own = present.records.get(key)
    if (own) entries.set(key, own)
    // The host names of another cluster's imports must not lead to this partner.
    else if (after.has(peer) && inBackup.has(peer)) entries.delete(key)
    records.set(key, recordAt(entries, key))
  }
  if (newcomers.length + waiting.length === 0) return { records, newcomers, withheld: [], returned }
  const access = { own: accessIn(present.records, restore), next: accessIn(entries, restore), revocations }
  const withheld = [
    ...newcomers.flatMap(origin => withheldShares(origin, access)),
    ...newPeers.flatMap(peer => withheldImports(peer, access)),
  ]
  return { records, newcomers: [...newcomers, ...waiting], withheld, returned }
}

function renamed(revocation: Revocation, peer: string): Revocation {
  const { except, scope } = revocation
  const rename = (calls: Calls) => ({ ...calls, peer })
  return { ...revocation, peer, ...(except && { except: except.map(rename) }), ...(scope && { scope: rename(scope) }) }
}

interface AccessChange {
  own: WrittenAccess
  next: WrittenAccess
  revocations: Revocations
}

function namedCalls(kind: Call['kind'], origin: string, revocations: Revocations): Calls[] {
  return revocations.ofPeer(kind, origin).flatMap(each => [each, ...(each.except ?? [])])
}

function withheldShares(origin: string, change: AccessChange): Revocation[] {
  const sides = [change.own, change.next]
  const named = namedCalls('share', origin, change.revocations)
  const services = new Set([...sides.flatMap(each => [...each.services, ...each.exportedTo(origin)]), ...named.map(each => each.service)])
  return withheld(
    [...services].flatMap(service => sides.flatMap(each => each.sharedCalls(service, origin, named))),
    change,
  )
}

function withheldImports(peer: string, change: AccessChange): Revocation[] {
  const { own, next, revocations } = change
  return withheld(next.importedCalls(peer, own.importedCalls(peer, namedCalls('import', peer, revocations))), change)
}

/** Revokes each call that the restored entries allow, unless the present ones allow it on the same terms. */
function withheld(all: readonly Call[], { own, next, revocations }: AccessChange): Revocation[] {
  const calls = [...new Map(all.map(each => [callKey(each), each])).values()].filter(each => !revocations.closing(each))
  const isGained = (call: Call) => next.allows(call) && !isSameJson(own.termsOf(call), next.termsOf(call))
  const { gained = [], other = [] } = Object.groupBy(calls, call => (isGained(call) ? 'gained' : 'other'))
  const closed = gained.map(call => ({ ...call, former: own.formerTermsOf(call) }))
  return revocationsOf({ closed, open: other.filter(each => own.allows(each)) })
}
