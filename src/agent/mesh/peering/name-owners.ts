/**
 * Decides whether a cluster or guest gets the access of a peer's name at once, or is held (mesh/peering/hold.ts). A name belongs to the
 * cluster of its trust bundle, and after the peering has ended, to the cluster of its last one. Clusters state their own names and trust
 * domains, so these rules find mistakes, not impostors.
 */
import { sourcesFrom } from '../../../mesh/authorization/effective-access.ts'
import { statedName, unexpectedName } from '../../../mesh/peering/partner-meta.ts'
import type { StoredPeering, TrustBundle } from '../../../mesh/peering/peering.ts'
import { namesExportedTo } from '../../../mesh/routing/exported.ts'
import { grantsAccess } from '../../../mesh/sharing/shares.ts'
import { putRecord } from '../../state/catalog/commit.ts'
import { clusterIdentity, type Departure, type FormerPeer, revocationsNaming } from '../../state/catalog/departures.ts'
import { keys } from '../../state/catalog/keys.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import { parseRecord } from '../../state/store/large-records.ts'
import type { Store } from '../../state/store/store.ts'
import { PeerKeys } from './peer-keys.ts'

type Cluster = Pick<TrustBundle, 'trustDomain' | 'exportedPartition'>

export class NameOwners {
  readonly #store: Store
  readonly #tables: Tables
  readonly #peerKeys: PeerKeys

  constructor(store: Store, tables: Tables) {
    this.#store = store
    this.#tables = tables
    this.#peerKeys = new PeerKeys(store)
  }

  /** Whether the name belongs to a present or former partner. */
  async isOwned(name: string): Promise<boolean> {
    const owner = await this.#owner(name)
    return owner ? owner.cluster !== undefined : (await this.#peerKeys.read(name)) !== undefined
  }

  /** Whether the cluster of this bundle would inherit the shares or imports of another partner. */
  async wouldInherit(bundle: TrustBundle): Promise<boolean> {
    if (!hasAccess(bundle.peer, this.#tables)) return false
    const owner = await this.#owner(bundle.peer)
    // A peer that was deleted before data format 11 is known only by its keys.
    if (!owner) return this.#peerKeys.hadOthers(bundle)
    return owner.cluster !== undefined && !isSameCluster(owner.cluster, bundle)
  }

  /** Call this before the name's trust bundle is deleted. */
  async remember(name: string): Promise<void> {
    const bundle = this.#tables.trustBundle(name).value
    if (!bundle) return
    const cluster = { trustDomain: bundle.trustDomain, exportedPartition: bundle.exportedPartition }
    await this.#write(name, { cluster }, cluster, { guest: this.#tables.peering(name).value?.guest, certificates: bundle.revocations })
  }

  /** Frees a former partner's name if nothing is left to inherit. Shares that are written afterwards are meant for the next partner. */
  async freeIfUnused(name: string): Promise<void> {
    if (this.#tables.trustBundle(name).value || !(await this.isOwned(name))) return
    if (!hasAccess(name, this.#tables)) await this.#write(name, {}, (await this.#owner(name))?.cluster)
  }

  async #owner(name: string): Promise<FormerPeer | undefined> {
    const cluster = this.#tables.trustBundle(name).value
    if (cluster) return { cluster }
    return this.#read<FormerPeer>(keys.formerPeer(name))
  }

  async #read<T>(key: string): Promise<T | undefined> {
    const entry = await this.#store.get(key)
    return entry && (parseRecord(entry.value) as T)
  }

  /** Also stores the name's revocations for the cluster that `leaves` it. */
  async #write(name: string, record: FormerPeer, leaves: Cluster | undefined, credentials: Partial<Departure> = {}): Promise<void> {
    const ops = [putRecord(keys.formerPeer(name), record)]
    if (leaves) {
      const holder = clusterIdentity(leaves)
      const key = keys.departure(name, holder)
      const revocations = revocationsNaming(name, this.#tables.revocations().value)
      ops.push(
        putRecord(key, { ...(await this.#read<Departure>(key)), ...credentials, holder, revision: this.#store.revision, revocations }),
      )
    }
    await this.#store.txn({ ops })
  }
}

/**
 * Whether the cluster that has redeemed an invitation calls itself by another partner's name. `before` is the peering without that
 * cluster's `remote`. An established peer may renew under the name that it has always stated.
 */
export function isMisnamed(before: StoredPeering, remote: StoredPeering['remote'], tables: Tables): boolean {
  const stated = unexpectedName({ ...before, remote })
  if (stated === undefined || stated === before.name || !tables.peering(stated).value) return false
  return before.hold !== undefined || stated !== statedName(before)
}

export function isSameCluster(a: Cluster, b: Cluster): boolean {
  return clusterIdentity(a) === clusterIdentity(b)
}

/** Whether an export, an intention or an import names the peer, directly or through a sameness group. */
function hasAccess(peer: string, tables: Tables): boolean {
  return (
    namesExportedTo(tables.exportsFor(peer).value, peer).size > 0 ||
    tables.intentionsFor(peer).value.some(entry => sourcesFrom(entry, { peer }).some(grantsAccess)) ||
    tables.configEntry('imported-services', peer).value?.services.some(each => each.callers.length > 0) === true
  )
}
