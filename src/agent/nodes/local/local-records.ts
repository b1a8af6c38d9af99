/**
 * Stores the services and checks of this agent, so that they survive restarts. Unchanged records are not written again. The records belong
 * to the agent of this data directory: those under a former node name are moved to the current name when loaded.
 */
import type { CheckDefinition, HealthCheck } from '../../../mesh/catalog/check.ts'
import type { NodeService } from '../../../mesh/catalog/service.ts'
import { keys } from '../../state/catalog/keys.ts'
import { batches } from '../../state/store/batches.ts'
import type { Op, Store } from '../../state/store/store.ts'

/** The stored form of a check. */
export interface StoredCheck {
  /** Absent for maintenance checks, which nothing runs. */
  definition?: CheckDefinition
  check: HealthCheck
  /** TTL checks: when the last report expires, in wall-clock ms. */
  expiresAtMs?: number
  /** For a script check from the API: the proof that this agent stored it (script-proofs.ts). */
  proof?: string
}

export interface StoredLocal {
  services: NodeService[]
  checks: StoredCheck[]
}

export interface LocalRecord {
  key: string
  record: object
}

interface Saved {
  key: string
  value: Uint8Array
}

const encoder = new TextEncoder()
const decoder = new TextDecoder()

export class LocalRecords {
  readonly #store: Store
  readonly #node: string
  /** The JSON last written under each key. */
  readonly #stored = new Map<string, string>()

  constructor(store: Store, node: string) {
    this.#store = store
    this.#node = node
  }

  async load(): Promise<StoredLocal> {
    const { entries } = await this.#store.list(keys.localAll())
    const placed = new Map(entries.map((entry): [string, Saved] => [entry.key, entry]))
    const moves: Op[] = []
    for (const { key, value } of entries) {
      const record = keys.localRecordOf(key)
      if (!record) continue
      const own = this.#keyOf(record)
      if (own === key) continue
      if (!placed.has(own)) {
        moves.push({ op: 'put', key: own, value })
        placed.set(own, { key: own, value })
      }
      moves.push({ op: 'delete', key })
      placed.delete(key)
    }
    await this.#write(moves)
    this.#stored.clear()
    for (const { key, value } of placed.values()) this.#stored.set(key, decoder.decode(value))
    return readLocal(placed.values(), this.#node)
  }

  async put(records: readonly LocalRecord[]): Promise<void> {
    const { ops, written } = this.change(records)
    await this.#write(ops)
    written()
  }

  /** Returns the operations that store and remove records. The caller commits them, and then calls `written`. */
  change(records: readonly LocalRecord[], gone: readonly string[] = []): { ops: Op[]; written: () => void } {
    const all = records.map(({ key, record }) => ({ key, json: JSON.stringify(record) }))
    const changed = all.filter(({ key, json }) => this.#stored.get(key) !== json)
    const known = gone.filter(key => this.#stored.has(key))
    return {
      ops: [
        ...changed.map(({ key, json }): Op => ({ op: 'put', key, value: encoder.encode(json) })),
        ...known.map((key): Op => ({ op: 'delete', key })),
      ],
      written: () => {
        for (const { key, json } of changed) this.#stored.set(key, json)
        for (const key of known) this.#stored.delete(key)
      },
    }
  }

  #keyOf({ kind, id }: { kind: 'service' | 'check'; id: string }): string {
    return kind === 'service' ? keys.localService(this.#node, id) : keys.localCheck(this.#node, id)
  }

  async #write(ops: readonly Op[]): Promise<void> {
    for (const batch of batches(ops)) await this.#store.txn({ ops: batch })
  }
}

/** Reads records from a store or backup and assigns them to `node`. Alias checks that name the former node are updated. */
export function readLocal(saved: Iterable<Saved>, node: string): StoredLocal {
  const local: StoredLocal = { services: [], checks: [] }
  for (const { key, value } of saved) {
    const record = keys.localRecordOf(key)
    if (!record) continue
    if (record.kind === 'service') {
      local.services.push(JSON.parse(decoder.decode(value)) as NodeService)
      continue
    }
    const stored = JSON.parse(decoder.decode(value)) as StoredCheck
    const { definition, check } = stored
    const own = definition?.aliasNode && definition.aliasNode === check.node ? { ...definition, aliasNode: node } : definition
    local.checks.push({ ...stored, ...(own && { definition: own }), check: { ...check, node } })
  }
  return local
}
