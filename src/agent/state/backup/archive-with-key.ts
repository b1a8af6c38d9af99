/**
 * Adds the cluster key to a snapshot archive and decrypts the archive's secrets. Every release can restore the result, and an agent on
 * another host gets the key from it. CLI commands use this when their user can read the key.
 */
import { buffer } from 'node:stream/consumers'
import { formatKeys, type ClusterKey } from '../store/cluster-key.ts'
import { Seal } from '../store/seal.ts'
import { pack, unpack } from './archive.ts'
import { secretsOf } from '../catalog/keys.ts'
import { StateReader, stateLength, stateOf, type Saved } from './saved-state.ts'
import { openState } from './sealed-state.ts'

export interface ReadArchive {
  meta: Record<string, unknown>
  saved: Saved[]
}

/** Reads an archive into memory. Throws if it is truncated or corrupt. */
export async function readArchive(archive: Buffer): Promise<ReadArchive> {
  const state = new StateReader()
  const meta = await unpack([archive], chunk => state.push(chunk))
  return { meta: JSON.parse(meta.toString()) as Record<string, unknown>, saved: state.end() }
}

export async function withKey({ meta, saved }: ReadArchive, keys: readonly ClusterKey[], atMs: number): Promise<Buffer> {
  const opened = await openState(saved, new Seal(keys), secretsOf)
  const stateBytes = await stateLength(opened.saved)
  const next = { ...meta, Size: stateBytes, ClusterKey: formatKeys(keys) }
  return buffer(pack({ meta: Buffer.from(JSON.stringify(next)), state: stateOf(opened.saved), stateBytes }, atMs))
}
