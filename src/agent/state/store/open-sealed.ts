/**
 * Opens the store of a data directory with its cluster key. For new data, and for data of releases without a key, it creates the key and
 * seals (encrypts) the stored secrets. If secrets are sealed with a key that is missing, the store does not open unless the operator agrees
 * to delete those secrets.
 */
import { chmodSync, existsSync, rmSync, statSync } from 'node:fs'
import { MeshError } from '../../../lib/errors.ts'
import {
  formerRotationMarkOf,
  givenUpFileOf,
  keyFileOf,
  newClusterKey,
  readGivenUp,
  readKeyFile,
  rotationMarkOf,
  writeKeyFile,
} from './cluster-key.ts'
import type { EmbeddedStoreOptions } from './embedded.ts'
import { findSecrets, sealStored } from './seal-stored.ts'
import { Seal } from './seal.ts'
import type { SecretsOf } from './sealed-records.ts'
import { SealedStore } from './sealed-store.ts'
import type { Store } from './store.ts'

export interface SealedStoreOptions extends Pick<EmbeddedStoreOptions, 'dir' | 'logger' | 'recovery'> {
  secretsOf: SecretsOf
  /** Prefixes of the keys that can have secrets, so that the scan at startup skips the rest. Default: all keys are scanned. */
  secretPrefixes?: readonly string[]
  openEngine: (options: EmbeddedStoreOptions) => Promise<Store>
}

export async function openSealedStore(options: SealedStoreOptions): Promise<SealedStore> {
  const { dir: given, secretsOf, logger, recovery, openEngine } = options
  let opened: { seal: Seal; keyFile: string } | undefined
  const beforeOpen = async (dir: string) => {
    opened = { seal: await openSeal(dir, options), keyFile: keyFileOf(dir) }
  }
  const engine = await openEngine({ dir: given, logger, recovery, beforeOpen })
  return new SealedStore({ engine, ...opened!, secretsOf, logger })
}

async function openSeal(dir: string, { secretsOf, secretPrefixes = [''], logger }: SealedStoreOptions): Promise<Seal> {
  const path = keyFileOf(dir)
  const stored = readKeyFile(path)
  if (stored) hideFromOthers(path)
  const keys = stored ?? [newClusterKey()]
  const seal = new Seal(keys)
  const { plain, former, closedWith } = await findSecrets(dir, seal, secretsOf, secretPrefixes)
  const givenUp = closedWith.size > 0 ? readGivenUp(path) : ''
  for (const id of closedWith) if (id !== givenUp) throw missingKey(dir, path, id, stored !== undefined)
  // The key must be on disk before anything is sealed with it.
  if (!stored) writeKeyFile(path, keys)
  const marks = [rotationMarkOf(path), formerRotationMarkOf(path)]
  if (plain > 0 || former > 0 || closedWith.size > 0 || marks.some(existsSync)) {
    await sealStored(dir, seal, secretsOf)
    if (plain > 0)
      logger.warn({ records: plain, keyFile: path }, 'secrets in the store are sealed now; back up the file of the cluster key')
    if (former > 0) logger.info({ records: former, keyId: seal.keyId }, 'the store is sealed with the new cluster key now')
    if (givenUp !== '') logger.warn({ keyId: givenUp }, 'everything that the lost cluster key sealed was deleted')
  }
  for (const file of [givenUpFileOf(path), ...marks]) rmSync(file, { force: true })
  return seal
}

/** Restricts the key file to its owner, because a restored copy may be readable by others. */
function hideFromOthers(path: string): void {
  try {
    if ((statSync(path).mode & 0o077) !== 0) chmodSync(path, 0o600)
  } catch {
    // The file belongs to another user, who has decided who may read it.
  }
}

function missingKey(dir: string, path: string, id: string, hasFile: boolean): MeshError {
  const problem = hasFile ? `${path} does not contain the cluster key ${id}` : `${path} is missing`
  return new MeshError(
    'unavailable',
    `${problem}, which decrypts the secrets of this store. Put the file back, or take the key from an archive or an export: isthmus operator key import --data-dir ${dir} FILE. If it is lost, write ${id} into ${givenUpFileOf(path)}: the next start then deletes what it sealed, creates a new CA root, and peerings need new tokens`,
  )
}
