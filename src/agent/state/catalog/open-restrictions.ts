/**
 * Stores, for each node, the restrictions that it does not enforce yet. traffic/open-restrictions.ts writes the records, and
 * deletes them once the restrictions hold.
 */
import { isSameJson } from '../../../lib/collections/same-json.ts'
import { batches } from '../store/batches.ts'
import { keepWatching } from '../store/keep-watching.ts'
import { parseRecord } from '../store/large-records.ts'
import type { Entry, Store, Watch } from '../store/store.ts'
import { putRecord } from './commit.ts'
import { keys } from './keys.ts'

export interface OpenRestriction {
  /** `@PEER` for a peer. */
  node: string
  /** The latest changes, in the words of their commands, such as `unshare api`. */
  changes: string[]
  /** The node's proxies that must confirm. */
  concerned: { services: string[]; meshGateways: boolean; ofImports?: boolean | undefined }
  /** Set if the gateways refuse these peers anyway. The sidecars' former intentions then matter only once a service is exported again. */
  masked?: { service: string; peer: string }[] | undefined
  /**
   * Set for an evicted host, which confirms nothing, and for a `peer` that has not confirmed an eviction. The certificates are accepted
   * until this time, or until this root is dropped.
   */
  eviction?: { untilMs: number; rootId: string; peer?: string | undefined } | undefined
  /** The cause and the remedy, as in the access report. */
  text: string
  advice: string
  /** The words of the commands in `advice` (lib/text/advice.ts). */
  commands?: string[][] | undefined
}

/** `index` is the revision of the record, which is not lower than those of its changes. */
export type StoredRestriction = OpenRestriction & { index: number }

const maxChanges = 5

const keyOf = ({ node, masked }: OpenRestriction) => keys.openRestriction(node, masked !== undefined)
const parse = ({ value, modRevision }: Entry): StoredRestriction => ({ ...(parseRecord(value) as OpenRestriction), index: modRevision })

export class OpenRestrictions {
  readonly #store: Store

  constructor(store: Store) {
    this.#store = store
  }

  async list(): Promise<StoredRestriction[]> {
    return (await this.#store.list(keys.openRestriction(''))).entries.map(parse)
  }

  watch(onChange: () => void): Watch {
    return keepWatching(this.#store, keys.openRestriction(''), onChange, onChange)
  }

  /** Merges each restriction into the record of its node. Always writes, because the record's index must cover the new change. */
  async add(added: readonly OpenRestriction[]): Promise<void> {
    const former = new Map((await this.list()).map(each => [keyOf(each), each]))
    const keyed = new Map(added.map(each => [keyOf(each), each]))
    for (const ops of batches(Array.from(keyed, ([key, each]) => putRecord(key, merged(former.get(key), each))))) {
      const compare = ops.flatMap(op => ('key' in op ? { key: op.key, modRevision: former.get(op.key)?.index ?? 0 } : []))
      if (!(await this.#store.txn({ compare, ops })).ok) return this.add(added)
    }
  }

  /** Updates the cause, or deletes the record if there is none. Does nothing if another restriction was added meanwhile. */
  async settle({ index, ...stored }: StoredRestriction, cause?: Pick<OpenRestriction, 'text' | 'advice' | 'commands'>): Promise<void> {
    const [key, next] = [keyOf(stored), { ...stored, ...cause }]
    if (cause && isSameJson(stored, next)) return
    await this.#store.txn({ compare: [{ key, modRevision: index }], ops: [cause ? putRecord(key, next) : { op: 'delete', key }] })
  }
}

function merged(former: OpenRestriction | undefined, next: OpenRestriction): OpenRestriction {
  if (!former || former.eviction || next.eviction) return next
  const [a, b] = [former.concerned, next.concerned]
  return {
    ...next,
    changes: [...new Set([...former.changes, ...next.changes])].slice(-maxChanges),
    masked: next.masked && [...new Map([...former.masked!, ...next.masked].map(each => [`${each.service}@${each.peer}`, each])).values()],
    concerned: {
      services: [...new Set([...a.services, ...b.services])],
      meshGateways: a.meshGateways || b.meshGateways,
      ofImports: a.ofImports || b.ofImports,
    },
  }
}
