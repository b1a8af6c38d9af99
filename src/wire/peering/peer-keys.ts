/** Identifies the CA keys of a peer, so that they can be refused after its host was copied. */
import { hash, X509Certificate } from 'node:crypto'
import { partitionOf } from '../../mesh/names/partition-name.ts'
import type { TrustBundle } from '../../mesh/peering/peering.ts'

/**
 * Returns an id for the key of each root. It includes the trust domain and the partition, which no two peers share, so that a peer cannot
 * get another one refused by sending that one's root.
 */
export function keyIdsOfBundle({ trustDomain, exportedPartition, rootPems }: Omit<TrustBundle, 'peer'>): string[] {
  return rootPems.map(pem => {
    const key = new X509Certificate(pem).publicKey.export({ type: 'spki', format: 'pem' })
    return hash('sha256', `${trustDomain} ${partitionOf(exportedPartition)} ${key}`, 'base64url').slice(0, 22)
  })
}
