/**
 * The store of a simulated cluster. It checks every write of the peerings and reports one that touches anything but data of a peer, so that
 * no simulation can change local data unnoticed.
 */
import type { Op, Store, Txn, TxnResult } from '../../../../../src/agent/state/store/store.ts'
import { storeLimits } from '../../../../../src/agent/state/store/store.ts'

/** All keys that a peer may fill contain its name; a prefix must not end before the name. */
const underPeer = /^(?:imported|imported-data|virtual-ip|departure)\/([^/]+)\/|^(?:trust-bundle|peering|peer-keys|former-peer)\/([^/]+)$/
const ofPeerings = /^(?:peering-secret|virtual-address)\/|^(?:upkeep\/server|imported-freshness)$/

export function guardedStore(store: Store, peers: ReadonlySet<string>, violate: (what: string) => void): Store {
  const check = (op: Op): void => {
    const place = op.op === 'delete-prefix' ? op.prefix : op.key
    const under = underPeer.exec(place)
    const peer = under?.[1] ?? under?.[2]
    const allowed = under ? peers.has(peer!) : op.op !== 'delete-prefix' && ofPeerings.test(place)
    if (!allowed) violate(`peering writes ${op.op} ${place}`)
  }
  return {
    get revision() {
      return store.revision
    },
    get: key => store.get(key),
    list: prefix => store.list(prefix),
    txn(txn: Txn): Promise<TxnResult> {
      txn.ops.forEach(check)
      if (txn.ops.length > storeLimits.batchOps) violate(`peering writes ${txn.ops.length} operations at once`)
      return store.txn(txn)
    },
    watch: (prefix, after, handler) => store.watch(prefix, after, handler),
    lease: ttlMs => store.lease(ttlMs),
    catchUp: () => store.catchUp(),
    lagMs: 0,
    close: () => store.close(),
  }
}
