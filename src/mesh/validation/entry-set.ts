/** Config entries in memory, by kind and name, and copies of such a set with entries written or deleted. Sameness groups are expanded, and revocations applied. */
import { keepRestrictions } from './restrictions.ts'
import { parseConfigEntry, type ConfigEntry, type ConfigEntryKind, type EntryOf } from '../config/config-entry.ts'
import { checkConfigEntry, configEntryName, normaliseConfigEntry } from './config-entry-check.ts'
import type { ChainEntries } from '../routing/discovery-chain-compiler.ts'
import { nameKey } from '../names/service-name.ts'
import { partitionOfEntry } from '../config/entry-partition.ts'
import { defaultPartition, otherPartition, partitionOf } from '../names/partition-name.ts'
import { expanded } from '../sharing/group-expansion.ts'
import { withRevokedImports } from '../authorization/imports.ts'
import type { ImportedServices } from '../config/imported-services.ts'
import { enforcedEntries } from '../authorization/enforced-entries.ts'
import { Revocations } from '../revocation/revocations.ts'
import type { Membership } from '../routing/own-name.ts'

export interface EntryName {
  kind: ConfigEntryKind
  name: string
}

export function entryLabel({ kind, name }: EntryName): string {
  return `${kind}/${name}`
}

/** Identifies an entry within its partition. */
export function entryKey({ kind, name }: EntryName): string {
  return keyOf(kind, name)
}

export class EntrySet implements ChainEntries {
  readonly partition: string
  readonly revocations: Revocations
  readonly hasPeering: Membership['hasPeering']
  readonly get: <K extends ConfigEntryKind>(kind: K, name: string) => EntryOf<K> | undefined
  /** The entries without derived denials. */
  readonly #entries: Map<string, ConfigEntry>
  readonly #byKind = new Map<ConfigEntryKind, ConfigEntry[]>()
  #imports: readonly ImportedServices[] | undefined

  /** `partition` defaults to the name of the exported-services entry among `entries`, or else to `default`. */
  constructor(entries: Iterable<ConfigEntry>, partition?: string, revocations = Revocations.none, hasPeering?: Membership['hasPeering']) {
    this.#entries = new Map(Array.from(entries, entry => [keyOf(entry.kind, configEntryName(entry)), entry]))
    this.partition = partition ?? this.#ofKind('exported-services').map(configEntryName)[0] ?? defaultPartition
    this.revocations = revocations
    this.hasPeering = hasPeering
    const written = {
      partition: this.partition,
      get: <K extends ConfigEntryKind>(kind: K, name: string) => this.#entries.get(keyOf(kind, name)) as EntryOf<K> | undefined,
      names: (kind: ConfigEntryKind) => this.#ofKind(kind).map(configEntryName),
    }
    for (const [key, entry] of this.#entries) this.#entries.set(key, expanded(entry, written))
    this.get = enforcedEntries(written, revocations)
  }

  get exports(): EntryOf<'exported-services'> | undefined {
    return this.all('exported-services')[0]
  }

  /** The imported-services entries with the revoked imports, for `mayImport`. */
  get imports(): readonly ImportedServices[] {
    return (this.#imports ??= withRevokedImports(this.all('imported-services'), this.revocations.imports))
  }

  entries(): Iterable<ConfigEntry> {
    return Array.from(this.#entries.values(), each => this.#enforced(each))
  }

  inPartition(partition: string | undefined): EntrySet {
    return partition === undefined ? this : new EntrySet(this.#entries.values(), partition, this.revocations, this.hasPeering)
  }

  withRevocations(revocations: Revocations): EntrySet {
    return revocations === this.revocations ? this : new EntrySet(this.#entries.values(), this.partition, revocations, this.hasPeering)
  }

  /**
   * Returns a copy with `remove` deleted and then `write` written. As in the store, a new entry gets the highest `createIndex`, which
   * matters because the oldest of equally matching routes wins.
   */
  changed(write: readonly ConfigEntry[], remove: readonly EntryName[]): EntrySet {
    const gone = new Set(remove.map(({ kind, name }) => keyOf(kind, name)))
    const kept = new Map([...this.#entries].filter(([key]) => !gone.has(key)))
    const youngest = [...kept.values()].reduce((most, { createIndex }) => Math.max(most, createIndex), 0)
    const written = write.map((entry, i) => {
      const stored = kept.get(keyOf(entry.kind, configEntryName(entry)))
      return { ...keepRestrictions(stored, entry), createIndex: stored?.createIndex ?? youngest + 1 + i }
    })
    return new EntrySet([...kept.values(), ...written], this.partition, this.revocations, this.hasPeering)
  }

  all<K extends ConfigEntryKind>(kind: K): readonly EntryOf<K>[] {
    if (!this.#byKind.has(kind))
      this.#byKind.set(
        kind,
        this.#ofKind(kind).map(each => this.#enforced(each)),
      )
    return this.#byKind.get(kind) as EntryOf<K>[]
  }

  #ofKind(kind: ConfigEntryKind): ConfigEntry[] {
    return [...this.#entries.values()].filter(entry => entry.kind === kind)
  }

  #enforced(entry: ConfigEntry): ConfigEntry {
    return this.revocations.all.length === 0 ? entry : this.get(entry.kind, configEntryName(entry))!
  }

  router = (service: string) => this.get('service-router', service)
  splitter = (service: string) => this.get('service-splitter', service)
  resolver = (service: string) => this.get('service-resolver', service)
  serviceDefaults = (service: string) => this.get('service-defaults', service)
  proxyDefaults = () => this.get('proxy-defaults', 'global')
  samenessGroup = (name: string) => this.get('sameness-group', name)
  groups = () => this.all('sameness-group')
  defaultGroup = () => this.all('sameness-group').find(each => each.defaultForFailover)
}

/** Names are case-insensitive, as in the store. */
function keyOf(kind: ConfigEntryKind, name: string): string {
  return `${kind}/${nameKey(name)}`
}

/** Parses and checks an entry and returns its stored form, or the problem. `own` defaults to the partition that the entry names. */
export function readEntry(
  input: unknown,
  own = partitionOfEntry(input),
): { ok: true; entry: ConfigEntry } | { ok: false; problem: string } {
  const parsed = parseConfigEntry(input)
  if (!parsed.ok) return { ok: false, problem: parsed.text }
  const named = otherPartition(partitionOfEntry(input), partitionOf(own))
  if (named !== undefined) return { ok: false, problem: `the entry is of the partition ${named}, and the request is for ${own}` }
  const entry = normaliseConfigEntry(parsed.value, own)
  const problem = checkConfigEntry(entry, own)
  return problem === undefined ? { ok: true, entry } : { ok: false, problem }
}
