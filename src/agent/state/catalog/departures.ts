/**
 * Records what was revoked for a partner or in a partition, when that is deleted. A later holder of the name may lift the name's
 * revocations, and a partition's records are deleted with it. Only a restore that brings the former holder back reads these records.
 */
import { partitionOf } from '../../../mesh/names/partition-name.ts'
import type { Guest } from '../../../mesh/peering/guest.ts'
import type { RevocationList, TrustBundle } from '../../../mesh/peering/peering.ts'
import type { Revocation } from '../../../mesh/revocation/revocation.ts'
import type { Revocations } from '../../../mesh/revocation/revocations.ts'
import { parseRecord } from '../store/large-records.ts'
import type { StoredValue } from '../store/migration.ts'
import { keys } from './keys.ts'

/** The cluster that last had a peer's name. The record has none once the name is free again. */
export interface FormerPeer {
  cluster?: Pick<TrustBundle, 'trustDomain' | 'exportedPartition'>
}

export interface Departure {
  /** The identity of the cluster, guest or partition that had the name. */
  holder: string
  /** The store's revision, which distinguishes two departures of one holder. */
  revision: number
  revocations: Revocation[]
  /** The last credentials of a guest. */
  guest?: Guest | undefined
  /** The certificates that a peer had revoked. */
  certificates?: RevocationList | undefined
}

export function clusterIdentity({ trustDomain, exportedPartition }: Pick<TrustBundle, 'trustDomain' | 'exportedPartition'>): string {
  return `${trustDomain}/${partitionOf(exportedPartition)}`
}

/** Reads a partition's identity from its `existenceKey`. A partition that was created before data format 12 has none of its own. */
export function partitionIdentity(name: string, existence: Pick<StoredValue, 'value'> | undefined): string {
  return `${name}/${(existence && (parseRecord(existence.value) as { id?: string }).id) ?? 'first'}`
}

/** Lists the revocations that name a peer or a partition, which is given by its `originKey`. */
export function revocationsNaming(origin: string, all: Revocations): Revocation[] {
  return [...all.ofPeer('share', origin), ...all.ofPeer('import', origin).filter(each => each.peer === origin)]
}

/** The key prefixes of the records that outlive their partition, under `keys.ofRemovedPartition`. */
export const outlivingPrefixes = [keys.history(''), keys.peerKeys(''), keys.departures()]
