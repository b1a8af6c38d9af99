/**
 * The answers for the DNS names that client agents watch. Each is read again when one of its topics changes, once for all agents that may
 * see the whole answer. Other agents get an answer filtered by their token.
 */
import { hash } from 'node:crypto'
import { selectedTags } from '../../../mesh/catalog/tagged-addresses.ts'
import {
  type NameAnswer,
  type NamedInstance,
  type NamedNode,
  type NameKind,
  type NameSubject,
  parseGroupLookup,
} from '../../../wire/dns/remote-names.ts'
import { addressOfName } from '../../state/catalog/member-addresses.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import type { ReadTables } from '../../state/catalog/tables/visible-tables.ts'
import { readInstances } from './catalog-names.ts'
import type { Names } from './names.ts'

export interface WrittenAnswer {
  /** Digest of `text`, which is the same on every server. */
  version: string
  /** The answer as JSON. */
  text: string
  /** If the answer is a list: its items as JSON, for each of the last few versions. */
  lists: ReadonlyMap<string, readonly string[]>
  /** Deltas from earlier versions to this one, as JSON, by earlier version. */
  changes: Map<string, string>
}

interface Watched<Watcher> extends WrittenAnswer {
  topics: readonly string[]
  /** Index of the topics when the answer was built. */
  index: number
  readonly watchers: Set<Watcher>
  readonly subscription: { close(): void }
}

/** Number of list versions that are retained. An agent that has one of them gets a delta instead of the whole list. */
const maxLists = 4

export class WatchedNames<Watcher> {
  readonly #tables: Tables
  readonly #names: Names
  readonly #onChange: (key: string, watchers: Iterable<Watcher>) => void
  readonly #watched = new Map<string, Watched<Watcher>>()

  /** `names` must include everything that any watcher may see. `onChange` is called when an answer changes. */
  constructor(options: { tables: Tables; names: Names; onChange: (key: string, watchers: Iterable<Watcher>) => void }) {
    this.#tables = options.tables
    this.#names = options.names
    this.#onChange = options.onChange
  }

  /** Returns the current answer, and notifies the watcher of changes from now on. */
  watch(key: string, subject: NameSubject, watcher: Watcher): WrittenAnswer {
    const watched = this.#watched.get(key) ?? this.#add(key, subject)
    watched.watchers.add(watcher)
    if (this.#tables.indexOf(watched.topics) !== watched.index) this.#refresh(key, subject, watched)
    return watched
  }

  unwatch(key: string, watcher: Watcher): void {
    const watched = this.#watched.get(key)
    if (!watched?.watchers.delete(watcher) || watched.watchers.size > 0) return
    watched.subscription.close()
    this.#watched.delete(key)
  }

  #add(key: string, subject: NameSubject): Watched<Watcher> {
    const { value, topics } = read(this.#names, subject)
    const made = { ...write(value), topics, index: this.#tables.indexOf(topics), watchers: new Set<Watcher>() }
    const subscription = this.#tables.subscribe(
      () => made.topics,
      () => this.#refresh(key, subject, watched),
    )
    const watched: Watched<Watcher> = Object.assign(made, { subscription })
    this.#watched.set(key, watched)
    return watched
  }

  #refresh(key: string, subject: NameSubject, watched: Watched<Watcher>): void {
    const { version, lists } = watched
    const { value, topics } = read(this.#names, subject)
    Object.assign(watched, write(value), { topics, index: this.#tables.indexOf(topics) })
    if (watched.version === version) return
    watched.lists = new Map([...lists, ...watched.lists].slice(-maxLists))
    this.#onChange(key, watched.watchers)
  }
}

/** Whether a viewer may see all that is known about a watched name. */
export function seesAll(all: ReadTables, visible: ReadTables, subject: NameSubject): boolean {
  if (visible === all) return true
  const [whole, part] = [all, visible].map(tables => rawOf(tables, subject))
  return Array.isArray(whole) && Array.isArray(part) ? whole.length === part.length : whole === part
}

function rawOf(tables: ReadTables, { kind, peer, name }: NameSubject): unknown {
  if (kind === 'service' || kind === 'connect' || kind === 'ingress') return readInstances(tables, kind, name, peer).value
  return kind === 'virtual' ? addressOfName(tables, name, peer).value : tables.node(name).value
}

export function write(value: NameAnswer<NameKind>): WrittenAnswer {
  const items = Array.isArray(value) ? value.map(each => JSON.stringify(each)) : undefined
  const text = items ? `[${items.join(',')}]` : JSON.stringify(value)
  const version = hash('sha256', text, 'base64url').slice(0, 16)
  return { version, text, lists: new Map(items && [[version, items]]), changes: new Map() }
}

/** Resolves a name to its answer and the topics that the answer depends on. */
export function read(own: Names, { kind, peer, name, partition }: NameSubject): { value: NameAnswer<NameKind>; topics: readonly string[] } {
  const names = partition === undefined ? own : own.of(partition)
  switch (kind) {
    case 'service':
    case 'connect':
    case 'ingress': {
      const { value, topics } = names.instances(kind, name, peer)
      return { value: value.map(instanceOf), topics: topics ?? [] }
    }
    case 'virtual': {
      const { value, topics } = names.virtualAddress(name, peer)
      return { value: value ?? null, topics: topics ?? [] }
    }
    case 'node':
    case 'peer-node': {
      const { value, topics } = names.node(name, peer)
      return { value: value ? nodeOf(value) : null, topics: topics ?? [] }
    }
    case 'query':
    case 'group': {
      const found = names.query(kind === 'query' ? name : parseGroupLookup(name))
      return { value: found ? { ...found, instances: found.instances.map(instanceOf) } : null, topics: [] }
    }
    case 'reverse':
      return { value: names.reverse(name) ?? null, topics: [] }
    case 'freshness':
      return { value: names.freshness(peer, name), topics: [] }
  }
}

/** Keeps only the fields that DNS answers use, so that a change of any other field causes no update. */
function instanceOf({ instance: { node, service }, weight, isPassing }: NamedInstance): NamedInstance {
  const { address, port, tags } = service
  const taggedAddresses = relevantTags(service.taggedAddresses, each => each.address !== address || each.port !== (port ?? 0))
  return { instance: { node: nodeOf(node), service: { address, port, tags, taggedAddresses } }, weight, isPassing }
}

function nodeOf({ node, address, meta, taggedAddresses }: NamedNode): NamedNode {
  return { node, address, meta, taggedAddresses: relevantTags(taggedAddresses, each => each !== address) }
}

/** Returns the tagged addresses that DNS may use, or undefined in the usual case that they all equal the main address. */
function relevantTags<T>(all: Record<string, T> | null | undefined, differs: (each: T) => boolean): Record<string, T> | undefined {
  const entries = selectedTags.flatMap(tag => (all?.[tag] ? [[tag, all[tag]] as const] : []))
  return entries.some(([, each]) => differs(each)) ? Object.fromEntries(entries) : undefined
}

/** Returns the JSON member of a NamesReply that updates an agent from version `known`: a delta, the whole value, or '' if it is current. */
export function lacking({ version, text, lists, changes }: WrittenAnswer, known: string): string {
  if (known === version) return ''
  const [before, after] = [lists.get(known), lists.get(version)]
  if (!before || !after) return `"value":${text}`
  const change = changes.get(known) ?? changeOf(known, before, after)
  changes.set(known, change)
  return `"change":${change}`
}

/** Encodes the difference between two lists as a `ListChange` in JSON. */
function changeOf(version: string, before: readonly string[], after: readonly string[]): string {
  const places = new Map(before.map((item, i) => [item, i]))
  const parts: ({ from: number; count: number } | { insert: string[] })[] = []
  for (const item of after) {
    const from = places.get(item)
    const last = parts.at(-1)
    if (from === undefined) {
      if (last && 'insert' in last) last.insert.push(item)
      else parts.push({ insert: [item] })
    } else if (last && 'from' in last && last.from + last.count === from) last.count += 1
    else parts.push({ from, count: 1 })
  }
  const texts = parts.map(part => ('from' in part ? `[${part.from},${part.count}]` : `{"insert":[${part.insert.join(',')}]}`))
  return `{"of":${JSON.stringify(version)},"parts":[${texts.join(',')}]}`
}
