/**
 * Caches the share rows of each intentions entry from one listing to the next. Rows are computed again if a config entry that they have
 * read has changed, or if they depend on anything else: the time, the catalog or the connected proxies.
 */
import type { ConfigEntry } from '../../../mesh/config/config-entry.ts'
import { expiryOf } from '../../../mesh/sharing/share-state.ts'
import { configEntryName } from '../../../mesh/validation/config-entry-check.ts'
import { entryKey, type EntrySet } from '../../../mesh/validation/entry-set.ts'
import type { ShareRow } from '../../../wire/sharing/shares.ts'

/** A computation must read all config entries with `get`, and call `markVolatile` if it reads the catalog or the proxies. */
export interface RowInputs {
  get: EntrySet['get']
  markVolatile: () => void
}

const keyOf = (entry: ConfigEntry) => entryKey({ kind: entry.kind, name: configEntryName(entry) })
const hasExpiry = (entry: ConfigEntry | undefined) => entry?.kind === 'service-intentions' && entry.sources.some(expiryOf)

/** The cache of one listing. It takes over the rows of the previous listing that are still valid. */
export class RowCache {
  readonly #entries: EntrySet
  readonly #ownName: string | undefined
  readonly #byName = new Map<string, { rows: ShareRow[]; readKeys: string[] }>()

  constructor(entries: EntrySet, ownName: string | undefined, previous?: RowCache) {
    this.#entries = entries
    this.#ownName = ownName
    if (!previous || previous.#entries.revocations !== entries.revocations || previous.#ownName !== ownName) return
    const changed = new Set([...new Set(entries.entries()).symmetricDifference(new Set(previous.#entries.entries()))].map(keyOf))
    for (const [name, cached] of previous.#byName) if (!cached.readKeys.some(key => changed.has(key))) this.#byName.set(name, cached)
  }

  /** The rows are shared between listings, so do not modify them. */
  *rowsOf(service: string, compute: (inputs: RowInputs) => Generator<void, ShareRow[]>): Generator<void, ShareRow[]> {
    const cached = this.#byName.get(service)
    if (cached) return cached.rows
    const read = new Map<string, ConfigEntry | undefined>()
    let isVolatile = false
    const rows = yield* compute({
      get: (kind, name) => {
        const entry = this.#entries.get(kind, name)
        read.set(entryKey({ kind, name }), entry)
        return entry
      },
      markVolatile: () => void (isVolatile = true),
    })
    if (!isVolatile && !read.values().some(hasExpiry)) this.#byName.set(service, { rows, readKeys: [...read.keys()] })
    return rows
  }
}
