/** Opens the store of a cluster: with its migrations, and with its secrets sealed. */
import type { EmbeddedStoreOptions } from '../store/embedded.ts'
import { openSealedStore } from '../store/open-sealed.ts'
import { openSharedStore, type SharedStore, type SharedStoreOptions } from '../store/open-shared.ts'
import type { SealedStore } from '../store/sealed-store.ts'
import { keys, secretPrefixes, secretsOf } from './keys.ts'
import { openStore } from './open-store.ts'

export function openClusterStore(options: Pick<EmbeddedStoreOptions, 'dir' | 'logger' | 'recovery'>): Promise<SealedStore> {
  return openSealedStore({ ...options, secretsOf, secretPrefixes, openEngine: openStore })
}

/** Opens the store that several servers of a cluster share. */
export function openClusterStoreOfMany(
  options: Omit<SharedStoreOptions, 'secretsOf' | 'keyRecord' | 'formatRecord'>,
): Promise<SharedStore> {
  return openSharedStore({ ...options, secretsOf, keyRecord: keys.clusterKey(), formatRecord: keys.dataFormat() })
}
