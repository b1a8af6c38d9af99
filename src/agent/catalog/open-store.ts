/** Opens the store with what the catalog knows of its data: the steps from earlier formats, and the floors that a change raises. */
import { openEmbeddedStore, type EmbeddedStoreOptions } from '../store/embedded.ts'
import type { Migration } from '../store/migration.ts'
import { keyInPartition } from '../store/partition-store.ts'
import { floorPrefix, floorValue, type Store } from '../store/store.ts'
import { baseFloor, catalogFloors } from './floors.ts'

/** The first format of builds that know admin partitions. */
export const partitionsFormat = 4
/** The first that knows the members of config entries that Consul added after 1.16. */
export const newerMembersFormat = 5
/** The first whose records carry a checksum. */
export const checksumFormat = 6
/** The first that knows `imported-services`. */
export const importsFormat = 6

/** Records that decide who may do what. They may stay unchanged for years. */
const decidesAccess = /^(?:acl|ca|config|member|peering|trust-bundle)\//

/** A new format needs a row here and in ARCHITECTURE.md, a section in docs/upgrade.md, and its number in lib/version.ts. */
export const migrations: readonly Migration[] = [
  {
    format: 3,
    about: 'indexes come from the revisions of entries and floors',
    entry: entry => entry,
    // Until now, each topic had the revision of the last start or a newer one.
    adds: [{ key: `${floorPrefix}${baseFloor}`, value: floorValue }],
  },
  // Earlier builds would take an intention for a service of another partition as one for their own.
  { format: partitionsFormat, about: 'admin partitions', entry: entry => entry },
  // Earlier builds would ignore `IgnoreCase` in a denial.
  { format: newerMembersFormat, about: 'members of Consul 1.17 to 1.22', entry: entry => entry },
  // The store adds the checksums; values stay as they are.
  {
    format: checksumFormat,
    about: 'checksums of records',
    entry: entry => entry,
    checksumsAtOnce: key => decidesAccess.test(keyInPartition(key)),
  },
]

export function openStore(options: Omit<EmbeddedStoreOptions, 'migrations' | 'floors'>): Promise<Store> {
  return openEmbeddedStore({ ...options, migrations, floors: catalogFloors })
}
