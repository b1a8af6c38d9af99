/** Tracks the exports that releases up to 0.6.0 have made, whose apps keep their dialled address (catalog/dial-address.ts). */
import type { ConfigEntry, ExportedServices } from '../config/config-entry.ts'
import { nameKey } from '../names/service-name.ts'
import { asWritten } from './group-expansion.ts'

/** Every write of this release stores the list, which no API shows. An entry without it has only earlier exports. */
type StoredExports = ExportedServices & { earlierExports?: string[] }

const cache = new WeakMap<ExportedServices, ReadonlySet<string>>()

function namesForPeers({ services }: ExportedServices): string[] {
  return services.flatMap(({ name, consumers }) => (consumers.some(each => each.peer || each.samenessGroup) ? nameKey(name) : []))
}

/** Returns the names, in lower case, that have been exported to peers since before the upgrade. They may include `*`. */
export function earlierExports(exports: ExportedServices | undefined): ReadonlySet<string> {
  const entry: StoredExports | undefined = asWritten(exports)
  if (entry === undefined) return new Set()
  if (!cache.has(entry)) cache.set(entry, new Set(entry.earlierExports ?? namesForPeers(entry)))
  return cache.get(entry)!
}

/** Returns `entry` as it must be stored in place of `stored`. */
export function withEarlierExports(stored: ConfigEntry | undefined, entry: ConfigEntry): ConfigEntry | StoredExports {
  if (entry.kind !== 'exported-services') return entry
  const earlier = earlierExports(stored as ExportedServices | undefined)
  return { ...entry, earlierExports: earlier.size === 0 ? [] : namesForPeers(entry).filter(each => earlier.has(each)) }
}
