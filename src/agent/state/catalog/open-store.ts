/**
 * Opens the store with the catalog's migrations from earlier data formats, and with its rules for floors (stored revisions of deletions,
 * which keep blocking-query indexes from decreasing).
 */
import { openEmbeddedStore, type EmbeddedStoreOptions } from '../store/embedded.ts'
import type { Migration } from '../store/migration.ts'
import { keyInPartition } from '../store/partition-store.ts'
import { floorPrefix, floorValue, type Store } from '../store/store.ts'
import { baseFloor, catalogFloors } from './floors.ts'
import { migrateCheck } from './text-migration.ts'

/** Keys of records that control access. They may not be rewritten for years, so the migration adds their checksums at once. */
const decidesAccess = /^(?:acl|ca|config|member|peering|trust-bundle)\//

/** A new format needs a row here and in ARCHITECTURE.md, a section in docs/upgrade.md, and its number in lib/version.ts. */
export const migrations: readonly Migration[] = [
  {
    format: 3,
    about: 'indexes come from the revisions of entries and floors',
    entry: entry => entry,
    // Before format 3, each topic's index was at least the revision of the last start. This floor keeps those indexes from decreasing.
    adds: [{ key: `${floorPrefix}${baseFloor}`, value: floorValue }],
  },
  { format: 4, about: 'admin partitions', entry: entry => entry },
  { format: 5, about: 'members of Consul 1.17 to 1.22', entry: entry => entry },
  // The store adds the checksums; values stay as they are.
  {
    format: 6,
    about: 'checksums of records',
    entry: entry => entry,
    checksumsAtOnce: key => decidesAccess.test(keyInPartition(key)),
  },
  { format: 7, about: 'revocations and the source address host', entry: entry => entry },
  { format: 8, about: 'apps and imported ports', entry: entry => entry },
  { format: 9, about: 'imports from all peers, and origins of imports', entry: entry => entry },
  // An imported service without keys is called through its gateways, until the peer sends it again.
  { format: 10, about: "keys of peers' instances, and sameness groups", entry: entry => entry },
  { format: 11, about: "the clusters behind peers' names, and the causes of checks", entry: migrateCheck },
  // The revocations are migrated by revocation-migration.ts.
  { format: 12, about: "a new cluster's DNS on loopback, and revocations without denials", entry: entry => entry },
]

export function openStore(options: Omit<EmbeddedStoreOptions, 'migrations' | 'floors'>): Promise<Store> {
  return openEmbeddedStore({ ...options, migrations, floors: catalogFloors })
}
