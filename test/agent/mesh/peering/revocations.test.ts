/** Revoked certificates travel with the trust bundle, and the peer stores them. */
import t, { type Test } from 'tap'
import { Importer } from '../../../../src/agent/mesh/peering/importer.ts'
import { PeeringRecords } from '../../../../src/agent/mesh/peering/records.ts'
import { lackingPeers } from '../../../../src/agent/mesh/traffic/peer-confirmations.ts'
import { systemClock } from '../../../../src/lib/clock.ts'
import { Cluster, peer, until } from './cluster.ts'

const [first, second] = ['aaaaaaaaaaaa', 'bbbbbbbbbbbb']

/** East revokes, and west is its peer. */
async function scene(t: Test, role: 'acceptor' | 'dialer') {
  const [east, west] = [await Cluster.start('east'), await Cluster.start('west')]
  t.teardown(() => Promise.all([east.close(), west.close()]))
  await (role === 'acceptor' ? peer(east, west) : peer(west, east))
  const stored = () => west.tables.trustBundle('east').value?.revocations?.revoked.flatMap(each => each.marks ?? [])
  await east.ca.revoke('default', [first])
  await until(() => stored()?.length === 1 && east.tables.trustBundle('west').value !== undefined)
  return { east, west, stored }
}

/** Stores the bundle of `from` at `to` as Consul or an earlier release sends it. */
function importPlainBundle(from: Cluster, { tables, catalog, store, ca }: Cluster) {
  const records = new PeeringRecords(store, tables)
  const importer = new Importer({ tables, catalog, records, ownTrustDomain: ca.trustDomain, peer: from.datacenter, clock: systemClock })
  const rootPems = from.ca.roots().value.roots.map(root => root.rootCert)
  return importer.apply({ kind: 'bundle', trustDomain: from.ca.trustDomain, rootPems, exportedPartition: '' })
}

for (const role of ['acceptor', 'dialer'] as const)
  void t.test(`the revocations of the ${role} outlive restarts, and reach a peer that was away`, async t => {
    const { east, west, stored } = await scene(t, role)
    await west.stop()
    await east.ca.revoke('default', [second])
    await east.stop()
    await west.start()
    t.strictSame(stored(), [first], 'the peer has its list without a stream')
    await east.start()
    await until(() => stored()?.length === 2)
    t.strictSame(stored(), [first, second], 'it gets the revocation that it has missed')
  })

void t.test('a trust bundle without a valid revocation list leaves the stored revocations in force', async t => {
  const { east, west, stored } = await scene(t, 'acceptor')
  await east.stop()
  t.equal(await importPlainBundle(east, west), undefined, 'its roots are accepted')
  t.strictSame(stored(), [first], 'the former list stays')
})

void t.test("a peer's confirmation counts only for the revocation list that it names", async t => {
  const { east, west } = await scene(t, 'acceptor')
  const ownConfirmation = { id: west.tables.trustBundle('east').value!.revocations!.id, isEnforced: true }
  await new PeeringRecords(west.store, west.tables).update('east', current => current && { ...current, ownConfirmation })
  await until(() => lackingPeers(east.tables).length === 0)
  await east.ca.revoke('default', [second])
  t.strictSame(lackingPeers(east.tables), [{ peer: 'west', reason: 'pending' }])
})

void t.test('a peer that has never sent a revocation list is reported as unable to enforce revocations', async t => {
  const [east, west] = [await Cluster.start('east'), await Cluster.start('west')]
  t.teardown(() => Promise.all([east.close(), west.close()]))
  await east.peerings.generateToken({ peerName: 'west' })
  await importPlainBundle(west, east)
  t.strictSame(lackingPeers(east.tables), [{ peer: 'west', reason: 'unable' }])
})
