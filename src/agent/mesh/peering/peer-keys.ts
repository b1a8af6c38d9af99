/**
 * Remembers the CA keys that each peer has used, the report that its host was copied, and the keys that are refused. These records outlive
 * the peering, because the copy keeps its keys. Former keys are never evicted: the copy may send any number of new ones.
 */
import type { CopyReport } from '../../../mesh/peering/peering-health.ts'
import type { TrustBundle } from '../../../mesh/peering/peering.ts'
import { keyIdsOfBundle } from '../../../wire/peering/peer-keys.ts'
import { putRecord } from '../../state/catalog/commit.ts'
import { keys } from '../../state/catalog/keys.ts'
import type { Store } from '../../state/store/store.ts'

interface PeerKeysRecord {
  /** The keys of the peer's replaced and deleted trust bundles. */
  former: string[]
  refused: string[]
  copy?: CopyReport | undefined
}

const maxFormerKeys = 1024

const parsed = ({ value }: { value: Uint8Array }) => JSON.parse(Buffer.from(value).toString()) as PeerKeysRecord

export class PeerKeys {
  readonly #store: Store

  constructor(store: Store) {
    this.#store = store
  }

  async read(peer: string): Promise<PeerKeysRecord | undefined> {
    const entry = await this.#store.get(keys.peerKeys(peer))
    return entry && parsed(entry)
  }

  async list(): Promise<Map<string, PeerKeysRecord>> {
    const prefix = keys.peerKeys('')
    return new Map((await this.#store.list(prefix)).entries.map(entry => [entry.key.slice(prefix.length), parsed(entry)]))
  }

  /**
   * Whether the bundle has a key that is refused under any name. For a new peering, so are the keys of a peer whose copy was reported.
   */
  async refuses(bundle: TrustBundle, isNewPeering: boolean): Promise<boolean> {
    const refused = [...(await this.list()).values()].flatMap(each =>
      each.copy && isNewPeering ? each.refused.concat(each.former) : each.refused,
    )
    return refused.length > 0 && keyIdsOfBundle(bundle).some(id => refused.includes(id))
  }

  /** Whether keys are on record for the bundle's peer, and the bundle has none of those that may return. */
  async hadOthers(bundle: TrustBundle): Promise<boolean> {
    const { former = [], refused = [] } = (await this.read(bundle.peer)) ?? {}
    return former.length + refused.length > 0 && !keyIdsOfBundle(bundle).some(id => former.includes(id))
  }

  /** Call this before a trust bundle is replaced or deleted. */
  async remember(bundle: TrustBundle | undefined): Promise<void> {
    if (!bundle?.rootPems.length) return
    await this.#update(bundle.peer, ({ former }) => ({
      former: [...new Set([...former, ...keyIdsOfBundle(bundle)])].slice(0, maxFormerKeys),
    }))
  }

  /** Returns false if a copy has been reported already. */
  reportCopy(peer: string, report: CopyReport): Promise<boolean> {
    return this.#update(peer, ({ copy = report }) => ({ copy }))
  }

  /** Refuses all former keys, which settles the report. */
  async refuseFormer(peer: string): Promise<void> {
    await this.#update(peer, ({ former, refused }) => ({ former: [], refused: [...new Set([...refused, ...former])], copy: undefined }))
  }

  /** Returns false if there was nothing to clear. */
  clear(peer: string, acceptsRefused: boolean): Promise<boolean> {
    return this.#update(peer, ({ former, refused }) => ({
      copy: undefined,
      ...(acceptsRefused && { former: [...refused, ...former], refused: [] }),
    }))
  }

  async #update(peer: string, change: (current: PeerKeysRecord) => Partial<PeerKeysRecord>): Promise<boolean> {
    const key = keys.peerKeys(peer)
    for (;;) {
      const entry = await this.#store.get(key)
      const current = entry ? parsed(entry) : { former: [], refused: [] }
      const next = { ...current, ...change(current) }
      if (JSON.stringify(next) === JSON.stringify(current)) return false
      const { ok } = await this.#store.txn({ compare: [{ key, modRevision: entry?.modRevision ?? 0 }], ops: [putRecord(key, next)] })
      if (ok) return true
    }
  }
}
