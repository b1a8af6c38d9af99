/** A change of terms reaches the peer at once. The clock stands still, so no periodic digest can deliver it instead. */
import t from 'tap'
import { entryOf } from '../../../support/chain-entries.ts'
import { FakeClock } from '../../../support/fake-clock.ts'
import { Cluster, until } from './cluster.ts'

for (const role of ['acceptor', 'dialer'] as const)
  void t.test(`the ${role} sends new terms although only an intention has changed`, async t => {
    const clock = new FakeClock(Date.now())
    const [east, west] = [await Cluster.start('east', { clock }), await Cluster.start('west', { clock })]
    t.teardown(() => Promise.all([east.close(), west.close()]))
    const allow = (Name: string) =>
      east.configEntries.write(entryOf({ Kind: 'service-intentions', Name: 'api', Sources: [{ Name, Peer: 'west', Action: 'allow' }] }))
    const hasTermsFor = (caller: string) => JSON.stringify(west.tables.peering('east').value?.terms ?? '').includes(caller)
    const [acceptor, dialer] = role === 'acceptor' ? [east, west] : [west, east]
    await east.register('n1', 'api-1', 'api')
    await east.export({ api: ['west'] })
    await allow('first')
    const token = await acceptor.peerings.generateToken({ peerName: dialer.datacenter })
    await dialer.peerings.establish({ peerName: acceptor.datacenter, peeringToken: token })
    await until(() => hasTermsFor('first'))
    await until(() => [east.tables.trustBundle('west'), west.tables.trustBundle('east')].every(each => each.value))
    await allow('second')
    await t.resolves(until(() => hasTermsFor('second')))
  })
