/**
 * Records of peerings in the store: the peering, its secrets and the peer's trust bundle. Every change is a compare-and-set on the version
 * it was computed from, written together with the secrets.
 */
import type { StoredPeering, TrustBundle } from '../../../mesh/peering/peering.ts'
import { actingAs } from '../../lib/actor.ts'
import { commit, isSameRecord, putRecord, unchanged, type Proposal } from '../../state/catalog/commit.ts'
import { keys } from '../../state/catalog/keys.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import type { Op, Store } from '../../state/store/store.ts'
import { NameOwners } from './name-owners.ts'
import { PeerKeys } from './peer-keys.ts'
import { PeeringSecrets } from './secrets.ts'

export class PeeringRecords {
  readonly peerKeys: PeerKeys
  readonly owners: NameOwners
  readonly #store: Store
  readonly #tables: Tables

  constructor(store: Store, tables: Tables) {
    this.peerKeys = new PeerKeys(store)
    this.owners = new NameOwners(store, tables)
    this.#store = store
    this.#tables = tables
  }

  /** Writes the result of `change`, or nothing when it returns undefined. Returns what is stored afterwards. */
  update(
    name: string,
    change: (current: StoredPeering | undefined) => StoredPeering | undefined,
    also: Op[] | ((next: StoredPeering) => Op[]) = [],
  ): Promise<StoredPeering | undefined> {
    return commit(this.#store, this.#tables, (): Proposal<StoredPeering | undefined> => {
      const current = this.#tables.peering(name).value
      const next = change(current)
      if (!next) return { result: current }
      const same = current !== undefined && isSameRecord(stored(current), stored(next))
      const further = typeof also === 'function' ? also(next) : also
      const ops = same ? further : [putRecord(keys.peering(next.name), stored(next)), ...further]
      return { result: next, ops, compare: [unchanged(keys.peering(next.name), current)] }
    })
  }

  /** Writes an unchanged record again to raise its index, as Consul does when a token is generated again. */
  async touch(peering: StoredPeering): Promise<void> {
    const key = keys.peering(peering.name)
    const { revision } = await this.#store.txn({ compare: [unchanged(key, peering)], ops: [putRecord(key, stored(peering))] })
    await this.#tables.reached(revision)
  }

  /** Stores the peer's generation if it is the highest so far. */
  async noteGeneration({ id, name }: StoredPeering, peerGeneration: number): Promise<void> {
    await this.update(name, current =>
      current?.id === id && peerGeneration > (current.peerGeneration ?? 0) ? { ...current, peerGeneration } : undefined,
    )
  }

  async noteVersion({ id, name }: StoredPeering, peerVersion: string | undefined): Promise<void> {
    if (this.#tables.peering(name).value?.peerVersion === peerVersion) return
    await this.update(name, current => (current?.id === id ? { ...current, peerVersion } : undefined))
  }

  async secrets(peeringId: string): Promise<{ secrets: PeeringSecrets | undefined; modRevision: number }> {
    const entry = await this.#store.get(keys.peeringSecrets(peeringId))
    if (!entry) return { secrets: undefined, modRevision: 0 }
    return { secrets: PeeringSecrets.parse(JSON.parse(Buffer.from(entry.value).toString('utf8'))), modRevision: entry.modRevision }
  }

  /** Replaces the secrets by compare-and-set, together with the peering if that changes too. Returns false after a concurrent write. */
  async swapSecrets(
    peeringId: string,
    next: PeeringSecrets,
    modRevision: number,
    change?: { from: StoredPeering; to: StoredPeering },
  ): Promise<boolean> {
    const compare = [{ key: keys.peeringSecrets(peeringId), modRevision }]
    const ops = [putSecrets(peeringId, next)]
    if (change) {
      compare.push(unchanged(keys.peering(change.from.name), change.from))
      ops.push(putRecord(keys.peering(change.to.name), stored(change.to)))
    }
    const { ok, revision } = await this.#store.txn({ compare, ops })
    await this.#tables.reached(revision)
    return ok
  }

  /**
   * Stores the trust bundle and the roots used to dial the peer in one transaction. The same transaction removes the callers of a guest
   * that is being converted to a peer.
   */
  putTrustBundle(bundle: TrustBundle): Promise<void> {
    const operation = this.#tables.peering(bundle.peer).value?.guest ? 'guest convert' : 'peer-ca import'
    return actingAs({ operation, name: `peer ${bundle.peer}` }, () => this.#putTrustBundle(bundle))
  }

  #putTrustBundle(bundle: TrustBundle): Promise<void> {
    return commit(this.#store, this.#tables, () => {
      const peering = this.#tables.peering(bundle.peer).value
      const current = this.#tables.trustBundle(bundle.peer).value as (TrustBundle & { modifyIndex: number }) | undefined
      if (!peering || peering.hold) return { result: undefined }
      if (!peering.isUnverified && isSameRecord(current, bundle) && String(peering.peerCaPems) === String(bundle.rootPems))
        return { result: undefined }
      const keyOfBundle = keys.trustBundle(bundle.peer)
      const keyOfPeering = keys.peering(peering.name)
      return {
        result: undefined,
        ops: [
          putRecord(keyOfBundle, bundle),
          putRecord(keyOfPeering, stored({ ...peering, peerCaPems: bundle.rootPems, guest: undefined, isUnverified: undefined })),
        ],
        compare: [unchanged(keyOfBundle, current), unchanged(keyOfPeering, peering)],
      }
    })
  }

  async remove(...removed: string[]): Promise<void> {
    const { revision } = await this.#store.txn({ ops: removed.map(key => ({ op: 'delete', key })) })
    await this.#tables.reached(revision)
  }
}

export function putSecrets(peeringId: string, secrets: PeeringSecrets): Op {
  return putRecord(keys.peeringSecrets(peeringId), secrets)
}

/** Drops the members that are computed on reading. */
function stored(peering: StoredPeering): object {
  const { streamStatus: _computed, ...rest } = peering
  return rest
}
