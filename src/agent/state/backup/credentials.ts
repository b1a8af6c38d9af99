/**
 * Identifies the credentials of a store or a backup, so that two states can be compared by them. Credentials are tokens, join tokens,
 * peerings and partitions, and the records of what was revoked for former partners.
 */
import { hash } from 'node:crypto'
import type { Partition } from '../../../mesh/names/partition.ts'
import { hasEnded, type StoredPeering } from '../../../mesh/peering/peering.ts'
import { partitionIdentity } from '../catalog/departures.ts'
import { keys } from '../catalog/keys.ts'
import { parseRecord } from '../store/large-records.ts'
import { existenceKey, keyInPartition, storedKey } from '../store/partition-store.ts'

export type Records = ReadonlyMap<string, { value: Uint8Array }>

/** Maps the digest of each credential's key to the digest of its identity. */
export type Credentials = Record<string, string>

// oxlint-disable-next-line typescript/no-unnecessary-type-parameters -- the key decides the record's type
export function recordAt<T>(records: Records, key: string): T | undefined {
  const record = records.get(key)
  return record && (parseRecord(record.value) as T)
}

export function openPeeringAt(records: Records, key: string): StoredPeering | undefined {
  const peering = recordAt<StoredPeering>(records, key)
  return peering && !hasEnded(peering) ? peering : undefined
}

/** Returns the identity of a partition that exists and is not being deleted. */
export function partitionIn(records: Records, name: string): string | undefined {
  const partition = recordAt<Partition>(records, keys.partition(name))
  return partition && !partition.deletedAt ? partitionIdentity(name, records.get(storedKey(name, existenceKey))) : undefined
}

/** True for a record of what was revoked for a former partner or in a deleted partition. No restore deletes one. */
export function isOfFormerHolder(key: string): boolean {
  return [keys.peerKeys(''), keys.departures(), keys.removedPartitions()].some(prefix => keyInPartition(key).startsWith(prefix))
}

const digest = (value: string | Uint8Array) => hash('sha256', value, 'base64url').slice(0, 12)

/** Returns a digest that changes with the access that the credential gives, or undefined if there is no credential at that key. */
export function credentialAt(records: Records, key: string): string | undefined {
  const own = keyInPartition(key)
  let identity
  if (own.startsWith(keys.aclToken('')) || own.startsWith(keys.joinToken('')) || isOfFormerHolder(key)) identity = records.get(key)?.value
  else if (key.startsWith(keys.partition(''))) identity = partitionIn(records, key.slice(keys.partition('').length))
  else if (own.startsWith(keys.peering(''))) {
    const peering = openPeeringAt(records, key)
    identity = peering && JSON.stringify([peering.id, peering.guest])
  }
  return identity === undefined ? undefined : digest(identity)
}

export function credentialsIn(records: Records): Credentials {
  const credentials: Credentials = {}
  for (const key of records.keys()) {
    const credential = credentialAt(records, key)
    if (credential) credentials[digest(key)] = credential
  }
  return credentials
}

export function credentialAmong(credentials: Credentials, key: string): string | undefined {
  return credentials[digest(key)]
}
