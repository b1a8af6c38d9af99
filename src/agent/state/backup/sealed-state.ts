/** The secrets in an archive's state: sealed (encrypted) as they are in the store, or decrypted for a complete archive. */
import { mapInSlices } from '../../../lib/time/slices.ts'
import type { Seal } from '../store/seal.ts'
import { openRecord, type SecretsOf } from '../store/sealed-records.ts'
import type { Entry } from '../store/store.ts'
import type { Saved } from './saved-state.ts'

/**
 * A marker entry in each archive whose secrets are encrypted. An agent that does not support encrypted secrets would mistake the ciphertext
 * for the keys of the CA. This key has an invalid percent-encoding, so such an agent fails to load it, and refuses the archive before it
 * changes anything.
 */
export const sealedMark: Entry = { key: 'node/%sealed', value: Buffer.from('{}'), createRevision: 1, modRevision: 1 }

export interface OpenedState {
  saved: Saved[]
  /** The records that cannot be decrypted, with the ids of their cluster keys. */
  closed: Map<string, string>
  /** Ids of missing cluster keys. Records in `saved` lack the secret fields that these keys had encrypted. */
  strippedBy: Set<string>
}

export async function openState(state: readonly Saved[], seal: Seal, secretsOf: SecretsOf): Promise<OpenedState> {
  const closed = new Map<string, string>()
  const strippedBy = new Set<string>()
  const saved = await mapInSlices(state, entry => {
    if (entry.key === sealedMark.key) return undefined
    const secrets = secretsOf(entry.key)
    if (secrets === undefined) return entry
    const { value, closed: ids } = openRecord(seal, entry.key, entry.value, secrets)
    if (value) for (const id of ids) strippedBy.add(id)
    if (value) return { key: entry.key, value: Buffer.from(value) }
    closed.set(entry.key, ids[0]!)
    return undefined
  })
  return { saved, closed, strippedBy }
}

/** Returns the cluster key that an archive may contain in the field `ClusterKey` of meta.json. */
export function clusterKeyIn(meta: Buffer): string | undefined {
  try {
    const { ClusterKey: key } = JSON.parse(meta.toString()) as { ClusterKey?: unknown }
    return typeof key === 'string' && key !== '' ? key : undefined
  } catch {
    return undefined
  }
}
