// Which cluster may get which name, when a token is redeemed.
import t, { type Test } from 'tap'
import { decodeToken, encodeToken } from '../../../../src/mesh/peering/peering-token.ts'
import { Cluster, peer, until } from './cluster.ts'

/** East dials west and north, and south dials east. */
async function scene(t: Test) {
  const all = await Promise.all(['east', 'west', 'north', 'south', 'stranger'].map(name => Cluster.start(name)))
  t.teardown(() => Promise.all(all.map(each => each.close())))
  const [east, west, north, south, stranger] = all as [Cluster, Cluster, Cluster, Cluster, Cluster]
  await Promise.all([peer(west, east), peer(north, east), peer(east, south)])
  await until(() => east.tables.trustBundles().value.length === 3)
  const establish = (peerName: string, peeringToken: string) => east.peerings.establish({ peerName, peeringToken })
  return { east, west, north, south, stranger, establish }
}

const tokenOf = (issuer: Cluster, peerName = 'east') => issuer.peerings.generateToken({ peerName })
const plain = { takesOverName: false, otherName: undefined }

void t.test("one peer's token is refused for the name of another", async t => {
  const { east, west, north, south, establish } = await scene(t)
  const token = await tokenOf(north)
  await t.rejects(establish('west', token), { code: 'conflict', message: /from your peer north/ }, 'a peer that this cluster dials')
  await t.rejects(establish('west', await tokenOf(south, 'other')), /from your peer south/, 'a peer that dials this cluster')
  t.equal(east.tables.trustBundle('west').value?.trustDomain, west.ca.trustDomain, 'the name keeps its cluster')
  t.strictSame(await establish('north', token), plain, 'the token still renews its own peering')

  await until(() => east.state('north') === 'ACTIVE' && north.state('east') === 'ACTIVE')
  await north.peerings.delete('east')
  await until(() => north.state('east') === undefined && !east.tables.trustBundle('north').value)
  await t.rejects(establish('west', await tokenOf(north)), /from your peer north/, 'a peer that has ended its peering')
})

void t.test('another partition of a peer is another cluster', async t => {
  const { north, establish } = await scene(t)
  const decoded = decodeToken(await tokenOf(north, 'other'))
  if (!decoded.ok) throw new Error(decoded.message)
  const token = encodeToken({ ...decoded.token, remote: { ...decoded.token.remote, partition: 'team' } })
  t.strictSame(await establish('west', token), { ...plain, takesOverName: true })
})

void t.test('a cluster with two names can renew both', async t => {
  const { east, north, establish } = await scene(t)
  const second = { ...plain, otherName: 'north' }
  t.strictSame(await establish('polar', await tokenOf(north, 'other')), second, 'the second name is reported')
  await until(() => east.state('polar') === 'ACTIVE' && north.state('other') === 'ACTIVE')
  t.strictSame(await establish('polar', await tokenOf(north, 'other')), second, 'also at its renewal')
  t.strictSame(await establish('north', await tokenOf(north)), plain, 'the first name carries the calls')
})

void t.test('a token that its issuer has refused makes that cluster no peer', async t => {
  const { stranger, establish } = await scene(t)
  const replaced = await tokenOf(stranger)
  const token = await tokenOf(stranger)
  await t.rejects(establish('typo', replaced), { code: 'permission-denied' })
  t.strictSame(await establish('west', token), { ...plain, takesOverName: true })
})

void t.test('the name of a deleted peering is taken over only by another cluster', async t => {
  const { east, north, stranger, establish } = await scene(t)
  await Promise.all([east.peerings.delete('west'), east.peerings.delete('north')])
  await until(() => east.peerings.list().value.length === 1)
  t.strictSame(await establish('north', await tokenOf(north, 'other')), plain, 'its former cluster returns')
  t.strictSame(await establish('west', await tokenOf(stranger)), { ...plain, takesOverName: true }, 'another cluster arrives')
})
