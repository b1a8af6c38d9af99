/** Gives `EntryWriter` and `ItemWriter` the store, the hooks, and the lock for config entries that depend on each other. */
import { KeyedMutex } from '../../../../lib/keyed-mutex.ts'
import { nextSlice } from '../../../../lib/time/slices.ts'
import type { ConfigEntry, ConfigEntryKind, EntryOf } from '../../../../mesh/config/config-entry.ts'
import type { SamenessGroup } from '../../../../mesh/config/sameness-group.ts'
import { asWritten } from '../../../../mesh/sharing/group-expansion.ts'
import type { EntryName } from '../../../../mesh/validation/entry-set.ts'
import type { Store } from '../../store/store.ts'
import { commitAt, type Proposal } from '../commit.ts'
import type { Tables } from '../tables/tables.ts'
import { VirtualIps } from '../virtual-ips.ts'
import { concernsChains } from './chains.ts'
import type { EntryChange } from './change-view.ts'
import { OlderServers } from './older-servers.ts'
import type { OpensAccess } from './write-steps.ts'

export interface EntryHooks {
  /**
   * Runs before a stored entry is changed or deleted. The Kubernetes controller sets it, and throws if it would undo the change.
   * `overridden` lists the peers whose Kubernetes resources the change suspends.
   */
  beforeChange: ((current: ConfigEntry, next: ConfigEntry | undefined, overridden: readonly string[]) => void) | undefined
  /** Runs before a write which may open access to partners. It throws if they would get more than is shared. */
  reviewAccess: ((written: readonly ConfigEntry[], deleted?: readonly EntryName[]) => Promise<void>) | undefined
  /** Decides whether a change would open access. Until it is set, every change counts as one that does. */
  opensAccess: OpensAccess
  /** Returns the changes which must not be stored later than a sameness group. The Kubernetes controller sets it. */
  changesForGroup: ((next: SamenessGroup) => EntryChange[]) | undefined
}

export interface EntryStoreOptions {
  store: Store
  tables: Tables
  datacenter: string
  /** Returns true while servers of release 0.6.0 may use the store. */
  hasOlderServers?: (() => boolean) | undefined
}

/** The most entries and rows of exports that one turn of the event loop validates, stores and reports. */
const maxUnpausedItems = 100

export class EntryStore {
  readonly tables: Tables
  readonly datacenter: string
  readonly hooks: EntryHooks
  readonly virtualIps: VirtualIps
  readonly #options: EntryStoreOptions
  /** Writes that are validated against many other entries run one after another. */
  readonly #locks = new KeyedMutex()

  constructor(options: EntryStoreOptions, hooks: EntryHooks) {
    this.#options = options
    this.tables = options.tables
    this.datacenter = options.datacenter
    this.hooks = hooks
    this.virtualIps = new VirtualIps(options.tables)
  }

  stored<K extends ConfigEntryKind>(kind: K, name: string): EntryOf<K> | undefined {
    return asWritten(this.tables.configEntry(kind, name).value)
  }

  olderServers(): OlderServers | undefined {
    return this.#options.hasOlderServers?.() ? new OlderServers(this.tables, this.datacenter) : undefined
  }

  /** `kind` is that of the only written entry. For several entries, pass `exported-services`. */
  commit<T>(kind: ConfigEntryKind, propose: () => Proposal<T>): Promise<{ result: T; revision: number }> {
    const write = () => commitAt(this.#options.store, this.tables, propose)
    return concernsChains(kind) || ['jwt-provider', 'api-gateway', 'http-route', 'imported-services'].includes(kind)
      ? this.#locks.run('graph', write)
      : write()
  }
}

/** Returns what a write awaits between its phases. Only a large one lets other requests be served there. */
export function pauseFor(entries: readonly ConfigEntry[]): () => Promise<void> | undefined {
  const items = entries.reduce((sum, each) => sum + (each.kind === 'exported-services' ? each.services.length : 1), 0)
  return items > maxUnpausedItems ? nextSlice : () => undefined
}
