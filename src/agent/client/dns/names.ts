/**
 * Resolves DNS names on a client agent, which has no catalog. Cached names are read at once, and others are fetched from a server before
 * the query is answered. Prepared queries, lookups in sameness groups, reverse lookups and nodes of peers are fetched for every query, and
 * their last result is used while no server is reachable.
 */
import { MeshError } from '../../../lib/errors.ts'
import { Gauge, type Registry } from '../../../lib/metrics.ts'
import { shuffled } from '../../../lib/shuffled.ts'
import { unknownFreshness, type Freshness } from '../../../mesh/peering/freshness.ts'
import { defaultPartition } from '../../../mesh/names/partition-name.ts'
import type { GroupLookup } from '../../../mesh/catalog/prepared-query.ts'
import {
  groupLookupName,
  nameKeyOf,
  volatileKinds,
  type InstanceKind,
  type NameAnswer,
  type NamedInstance,
  type NamedNode,
  type NamedQuery,
  type NameKind,
  type NameSubject,
} from '../../../wire/dns/remote-names.ts'
import { NameAwaited, type Found, type Names } from '../../mesh/dns/names.ts'
import { NameUpdates, type NameUpdatesOptions } from './updates.ts'

/** Fallback answers while no server is reachable: a recursor may know the address, and the age of imported data is unknown. */
const withoutServer: Partial<Record<NameKind, NameAnswer<NameKind>>> = { reverse: null, freshness: unknownFreshness }

/** Registers the metrics of the cached names. */
export function nameMetrics(registry: Registry, updates: { ageMs: number; cache: { size: number } }): void {
  const registers = [registry]
  void new Gauge({
    name: 'isthmus_dns_cached_names',
    help: 'Names in the DNS cache of a client agent.',
    registers,
    collect() {
      this.set(updates.cache.size)
    },
  })
  void new Gauge({
    name: 'isthmus_dns_cache_age_seconds',
    help: 'How old the cached names of a client agent may be: 0 while a server keeps them up to date, else the time since a server was last heard.',
    registers,
    collect() {
      this.set(updates.ageMs / 1000)
    },
  })
}

/** The names that all DNS listeners of this agent share. */
export class RemoteNames {
  readonly updates: NameUpdates
  /** The partition of this agent. */
  readonly partition: string

  constructor(options: NameUpdatesOptions & { metrics: Registry; partition?: string }) {
    this.partition = options.partition ?? defaultPartition
    this.updates = new NameUpdates(options)
    nameMetrics(options.metrics, this.updates)
  }

  /** Returns the names as filtered by one DNS configuration. */
  view(options: { onlyPassing: boolean; random: () => number }): Names {
    return new View(this.updates, options)
  }

  close(): void {
    this.updates.close()
  }
}

class View implements Names {
  readonly #updates: NameUpdates
  readonly #onlyPassing: boolean
  readonly #random: () => number
  /** Undefined for the partition of this agent. */
  readonly #partition: string | undefined
  /** The view of the agent's own partition. It holds `#arrived` for all views. */
  readonly #own: View
  /** Answers that were just fetched for the query being processed. */
  #arrived: ReadonlyMap<string, NameAnswer<NameKind>> | undefined

  constructor(
    updates: NameUpdates,
    { onlyPassing, random }: { onlyPassing: boolean; random: () => number },
    other?: { partition: string; own: View },
  ) {
    this.#partition = other?.partition
    this.#own = other?.own ?? this
    this.#updates = updates
    this.#onlyPassing = onlyPassing
    this.#random = random
  }

  instances(kind: InstanceKind, name: string, peer: string): Found<readonly NamedInstance[]> {
    const { value, topics } = this.#read<'service'>({ kind, name, peer })
    return { value: this.#onlyPassing ? value.filter(({ isPassing }) => isPassing) : value, topics }
  }

  node(name: string, peer: string): Found<NamedNode | undefined> {
    const { value, topics } = this.#read<'node'>({ kind: peer === '' ? 'node' : 'peer-node', name, peer })
    return { value: value ?? undefined, topics }
  }

  virtualAddress(name: string, peer: string): Found<string | undefined> {
    const { value, topics } = this.#read<'virtual'>({ kind: 'virtual', name, peer })
    return { value: value ?? undefined, topics }
  }

  query(asked: string | GroupLookup): NamedQuery | undefined {
    const subject: NameSubject =
      typeof asked === 'string'
        ? { kind: 'query', name: asked, peer: '' }
        : { kind: 'group', name: groupLookupName({ ...asked, onlyPassing: this.#onlyPassing }), peer: '' }
    const found = this.#read<'query'>(subject).value
    if (!found) return undefined
    // Shuffle again, because a cached result would otherwise always have the order that the server chose.
    return found.isShuffled ? { ...found, instances: shuffled(found.instances, limit => Math.floor(this.#random() * limit)) } : found
  }

  reverse(address: string): string | undefined {
    return this.#read<'reverse'>({ kind: 'reverse', name: address, peer: '' }).value ?? undefined
  }

  freshness(peer: string, name: string): Freshness {
    return this.#read<'freshness'>({ kind: 'freshness', name, peer }).value
  }

  of(partition: string): Names {
    return new View(this.#updates, { onlyPassing: this.#onlyPassing, random: this.#random }, { partition, own: this.#own })
  }

  #read<K extends NameKind>(subject: NameSubject): Found<NameAnswer<K>> {
    const key = nameKeyOf(subject, this.#partition)
    const isVolatile = volatileKinds.has(subject.kind)
    const topics = isVolatile ? undefined : [key]
    const arrived = this.#own.#arrived
    if (arrived?.has(key)) return { value: arrived.get(key) as NameAnswer<K>, topics }
    const known = isVolatile ? undefined : this.#updates.cache.get(key)
    if (known) return { value: known.value as NameAnswer<K>, topics }
    throw new NameAwaited(async again => {
      const answer = await this.#ask(key, subject.kind)
      this.#own.#arrived = new Map([...(arrived ?? []), [key, answer]])
      try {
        // Do not await `again`: `#arrived` must be cleared as soon as its synchronous part has run, so that no other query sees it.
        return again()
      } finally {
        this.#own.#arrived = undefined
      }
    })
  }

  async #ask(key: string, kind: NameKind): Promise<NameAnswer<NameKind>> {
    try {
      return (await this.#updates.ask(key)).value
    } catch (error) {
      const fallback = withoutServer[kind]
      if (fallback === undefined || !(error instanceof MeshError) || error.code !== 'unavailable') throw error
      return fallback
    }
  }
}
