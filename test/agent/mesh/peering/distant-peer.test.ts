/** Two clusters with a long link between them. */
import t, { type Test } from 'tap'
import { startRelay } from '../../../support/network/relay.ts'
import { startSlowLink } from '../../../support/network/slow-link.ts'
import { until as retry } from '../../../support/until.ts'
import { Cluster, until } from './cluster.ts'

t.setTimeout(600_000)

async function peerOver<Link extends { port: number }>(t: Test, startLink: (to: number) => Promise<Link>) {
  const [west, east] = [await Cluster.start('west'), await Cluster.start('east')]
  t.teardown(() => Promise.all([west.close(), east.close()]))
  const link = await startLink(west.grpcServer!.port)
  // The link takes half of the connect timeout, and a pause of this process may take the rest. Too short a timeout fails every attempt.
  await retry('the peering is established', async () => {
    const peeringToken = await west.peerings.generateToken({ peerName: 'east', serverExternalAddresses: [`127.0.0.1:${link.port}`] })
    return east.peerings.establish({ peerName: 'west', peeringToken }).then(() => true)
  })
  const sides = [
    [west, 'east'],
    [east, 'west'],
  ] as const
  const rtts = () => sides.map(([cluster, peer]) => cluster.peerings.read(peer).value?.streamStatus.rttMs)
  await until(() => !rtts().includes(undefined), 60_000)
  return { link, sides, rtts, west, east }
}

t.test('an exchange of more than 3 s establishes the peering, and both sides report the RTT while it is up', async t => {
  const { sides, rtts, west, east } = await peerOver(t, to => startRelay(t, to, 550))
  for (const rttMs of rtts()) t.ok(rttMs! > 1000, `${rttMs} ms`)
  for (const [cluster] of sides) t.match(await cluster.metrics.metrics(), /isthmus_peering_rtt_seconds\{peer="\w+"\} [1-9]/)
  await west.stop()
  await until(() => east.state('west') === 'FAILING', 60_000)
  t.notMatch(await east.metrics.metrics(), 'isthmus_peering_rtt_seconds{')
})

t.test('both sides send 900 kB without waiting for a window update', async t => {
  const { sides, link } = await peerOver(t, to => startSlowLink(t, to))
  await until(() => sides.every(([cluster, peer]) => cluster.peerings.read(peer).value?.streamStatus.lastSend?.startsWith('2') === true))
  link.throttle()
  const meta = Object.fromEntries(Array.from({ length: 60 }, (_, i) => [`k${i}`, 'v'.repeat(500)]))
  for (const [cluster, peer] of sides) {
    for (let i = 0; i < 30; i++) await cluster.register('n', `s${i}`, `s${i}`, 'passing', { meta })
    await cluster.export({ '*': [peer] })
  }
  for (const way of ['up', 'down'] as const)
    await t.resolves(
      until(() => link.queued(way) > 900_000),
      way,
    )
})
