// Which cluster gets the shares of a name that has had a partner.
import t, { type Test } from 'tap'
import { keys } from '../../../../src/agent/state/catalog/keys.ts'
import { Cluster, until } from './cluster.ts'

type Role = 'acceptor' | 'dialer'

/** The vendor, in the given role, has shared api with the name acme before its first peering. Each other cluster exports db. */
async function scene(t: Test, role: Role) {
  const all = await Promise.all(['vendor', 'acme', 'stranger'].map(name => Cluster.start(name)))
  t.teardown(() => Promise.all(all.map(each => each.close())))
  const [vendor, acme, stranger] = all as [Cluster, Cluster, Cluster]
  await vendor.register('node', 'api-1', 'api')
  await vendor.export({ api: ['acme'] })
  for (const each of [acme, stranger]) {
    await each.register('node', `db-of-${each.datacenter}`, 'db')
    await each.export({ db: ['vendor'] })
  }
  const connect = async (other: Cluster, inherit = false) => {
    if (role === 'acceptor')
      await other.peerings.establish({
        peerName: 'vendor',
        peeringToken: await vendor.peerings.generateToken({ peerName: 'acme', inherit }),
      })
    else
      await vendor.peerings.establish({
        peerName: 'acme',
        peeringToken: await other.peerings.generateToken({ peerName: 'vendor' }),
        inherit,
      })
  }
  const isServed = (other: Cluster) =>
    until(
      () =>
        vendor.state('acme') === 'ACTIVE' &&
        vendor.tables.trustBundle('acme').value?.trustDomain === other.ca.trustDomain &&
        other.imported('api', 'vendor').length === 1 &&
        String(vendor.imported('db', 'acme')) === `db-of-${other.datacenter} passing`,
    )
  const isHeld = () => until(() => vendor.tables.peering('acme').value?.hold === 'other-cluster' && vendor.state('acme') !== 'ACTIVE')
  const remove = async () => {
    await vendor.peerings.delete('acme')
    await until(() => vendor.state('acme') === undefined && acme.imported('api', 'vendor').length === 0)
  }
  await connect(acme)
  await isServed(acme)
  return { vendor, acme, stranger, connect, isServed, isHeld, remove }
}

for (const role of ['acceptor', 'dialer'] as const) {
  await t.test(`the ${role} holds another cluster under a deleted peer's name, until the operator confirms it`, async t => {
    const { vendor, stranger, connect, isServed, isHeld, remove } = await scene(t, role)
    await remove()
    await connect(stranger)
    await isHeld()
    await vendor.stop()
    await vendor.start()
    await vendor.peerings.update('acme', { note: 'new' })
    await t.resolves(isHeld(), 'neither a restart nor another update ends the hold')
    t.equal(vendor.tables.trustBundle('acme').value, undefined, 'its roots are not trusted')
    t.same(stranger.imported('api', 'vendor'), [], 'it learns of no service')
    t.same(vendor.imported('db', 'acme'), [], 'its services do not pass for those of the former peer')
    await vendor.peerings.update('acme', {}, true)
    await t.resolves(isServed(stranger), 'the confirmation opens both directions')
  })

  await t.test(`the ${role} needs no confirmation for the same cluster`, async t => {
    const { acme, stranger, connect, isServed, isHeld, remove } = await scene(t, role)
    await remove()
    await connect(stranger)
    await isHeld()
    await remove()
    await connect(acme)
    await t.resolves(isServed(acme), 'it returns after a deletion, and after a held cluster')
  })

  await t.test(`the ${role} accepts another cluster that was confirmed beforehand`, async t => {
    const { stranger, connect, isServed } = await scene(t, role)
    await connect(stranger, true)
    await t.resolves(isServed(stranger))
  })

  await t.test(`the ${role} frees a name that is deleted without shares`, async t => {
    const { vendor, stranger, connect, isServed, remove } = await scene(t, role)
    await vendor.export({})
    await remove()
    await vendor.export({ api: ['acme'] })
    await connect(stranger)
    await t.resolves(isServed(stranger))
  })

  await t.test(`the ${role} knows a peer that 0.5.0 has deleted by its keys`, async t => {
    const { vendor, acme, stranger, connect, isServed, isHeld, remove } = await scene(t, role)
    await remove()
    await vendor.store.txn({ ops: [{ op: 'delete', key: keys.formerPeer('acme') }] })
    await connect(stranger)
    await t.resolves(isHeld(), 'another cluster is held')
    await connect(acme)
    await t.resolves(isServed(acme), 'the same one is not')
  })
}

await t.test('a cluster that redeems the token of a present peer does not replace its roots or its services', async t => {
  const { vendor, acme, stranger, connect, isServed, isHeld } = await scene(t, 'acceptor')
  // The confirmation belongs to a token, which the next one replaces.
  await vendor.peerings.generateToken({ peerName: 'acme', inherit: true })
  await connect(stranger)
  await isHeld()
  t.equal(vendor.tables.trustBundle('acme').value?.trustDomain, acme.ca.trustDomain, 'the roots stay')
  t.same(vendor.imported('db', 'acme'), ['db-of-acme passing'], 'the services stay')
  t.same(stranger.imported('api', 'vendor'), [], 'the other cluster learns of no service')
  await connect(acme)
  await t.resolves(isServed(acme), 'a new token reconnects the peer')
})
