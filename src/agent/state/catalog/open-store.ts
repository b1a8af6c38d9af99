/**
 * Opens the store with the catalog's migrations from earlier data formats, and with its rules for floors (stored revisions of deletions,
 * which keep blocking-query indexes from decreasing).
 */
import { openEmbeddedStore, type EmbeddedStoreOptions } from '../store/embedded.ts'
import type { Migration } from '../store/migration.ts'
import { keyInPartition } from '../store/partition-store.ts'
import { floorPrefix, floorValue, type Store } from '../store/store.ts'
import { baseFloor, catalogFloors } from './floors.ts'

/** The first data format that supports admin partitions. */
export const partitionsFormat = 4
/** The first data format that supports the config entry fields that Consul added after 1.16. */
export const newerMembersFormat = 5
/** The first data format whose records carry a checksum. */
export const checksumFormat = 6
/** The first data format that supports `imported-services`. */
export const importsFormat = 6
/** The first data format that supports revocations, shares across routes and the source address `host`. */
export const revocationsFormat = 7
/** The first data format that supports pending changes of apps and ports, `https://` apps, and ports that refuse web pages. */
export const appsFormat = 8
/** The first data format that supports imports from all peers, allowed origins in an import, and names without instances. */
export const namesFormat = 9
/** The first data format that stores the keys of a peer's instances. */
export const instanceKeysFormat = 10
/** The first data format that supports sameness groups, and the failover policies and locality settings of resolvers. */
export const groupsFormat = 10
/** The first data format that ties a peer's name to its cluster, and in which an app has a Host by default. */
export const partnersFormat = 11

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
  // Earlier builds would apply an intention that names a service of another partition to their own service of that name.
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
  // Earlier builds would only audit a revocation, and would connect from 127.0.0.1 for the source address `host`.
  { format: revocationsFormat, about: 'revocations and the source address host', entry: entry => entry },
  // Earlier builds would apply a moved app's terms to its former address, and would let web pages use an imported port.
  { format: appsFormat, about: 'apps and imported ports', entry: entry => entry },
  // Earlier builds would ignore an import from all peers, and would drop it when they rewrite its entry.
  { format: namesFormat, about: 'imports from all peers, and origins of imports', entry: entry => entry },
  // An imported service without keys is called through its gateways, until the peer sends it again. Earlier builds would apply the
  // intention for a sameness group to local callers.
  { format: instanceKeysFormat, about: "keys of peers' instances, and sameness groups", entry: entry => entry },
  // Earlier builds would serve a held peering, and would give a deleted peer's shares to another cluster.
  { format: partnersFormat, about: "the clusters behind peers' names", entry: entry => entry },
]

export function openStore(options: Omit<EmbeddedStoreOptions, 'migrations' | 'floors'>): Promise<Store> {
  return openEmbeddedStore({ ...options, migrations, floors: catalogFloors })
}
