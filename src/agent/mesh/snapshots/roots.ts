/** Adds the CA roots with which a proxy verifies others: those of the local cluster and of the peers it deals with. */
import { names, type Resource, type Roots } from '../../../mesh/snapshot/snapshot.ts'
import type { SnapshotBuilder, SnapshotContext } from './snapshot-builder.ts'
import { hasEnded, type TrustBundle } from '../../../mesh/peering/peering.ts'

/** Adds all local roots, including rotated-out ones. */
export function localRoots(builder: SnapshotBuilder, context: SnapshotContext): void {
  const { roots } = builder.read(context.ca.roots())
  builder.add('roots', names.localRoots, {
    trustDomain: context.ca.trustDomain,
    peer: '',
    exportedPartition: '',
    pems: roots.map(root => root.rootCert),
    ...(context.cluster && { generation: context.cluster.generation, revoked: builder.read(context.cluster.revoked()) }),
  })
}

/** One value for each stored bundle, so that it is hashed once for all proxies and builds. */
const rootsOfBundle = new WeakMap<TrustBundle, Roots>()

/** Adds a peer's roots; returns false while its bundle is unknown. A proxy refuses roots that it gets under two spellings of a name. */
export function rootsOfPeer(peer: string, builder: SnapshotBuilder, context: SnapshotContext): boolean {
  const bundle = builder.read(context.tables.trustBundle(peer))
  if (bundle?.peer !== peer) return false
  const { trustDomain, exportedPartition, rootPems, revocations } = bundle
  const revoked = revocations?.revoked.length ? { revoked: revocations.revoked } : undefined
  if (!rootsOfBundle.has(bundle)) rootsOfBundle.set(bundle, { trustDomain, peer, exportedPartition, pems: rootPems, ...revoked })
  builder.add('roots', peer, rootsOfBundle.get(bundle)!)
  return true
}

/**
 * Like `rootsOfPeer`, unless the peering has ended. The roots are a separate part of the snapshot, so that a rotation rebuilds nothing
 * else.
 */
export function rootsOfLivePeer(peer: string, builder: SnapshotBuilder, context: SnapshotContext): boolean {
  return builder.part(part => {
    const peering = part.read(context.tables.peering(peer))
    return peering !== undefined && !hasEnded(peering) && rootsOfPeer(peer, part, context)
  })
}

/**
 * Keeps the CA roots of each peer that a proxy has called in the proxy's snapshot, until the peering ends. A proxy closes its connections
 * to a peer when it loses that peer's roots, and a changed route must not cause that.
 */
export class CalledPeers {
  readonly #peers = new Set<string>()

  note(resources: readonly Resource[]): void {
    for (const { kind, value } of resources) if ((kind === 'upstream' || kind === 'imported') && value?.peer) this.#peers.add(value.peer)
  }

  /** True if these changes remove the roots of a called peer. Only a full rebuild adds them again. */
  areDroppedBy(changes: readonly Resource[]): boolean {
    return changes.some(({ kind, name, value }) => kind === 'roots' && value === null && this.#peers.has(name))
  }

  addRoots(builder: SnapshotBuilder, context: SnapshotContext): void {
    for (const peer of this.#peers) if (!builder.get('roots', peer) && !rootsOfLivePeer(peer, builder, context)) this.#peers.delete(peer)
  }
}
