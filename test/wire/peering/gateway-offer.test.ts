// The offer of reverse sessions comes from a peer.
import t from 'tap'
import type { GatewayOffer } from '../../../src/mesh/peering/peer-way.ts'
import { offerOf, withOffer } from '../../../src/wire/peering/gateway-offer.ts'
import { PeeringServerAddresses } from '../../../src/wire/gen/peering.ts'

const Addresses = ['198.51.100.1:8443']
const sent = (offer: unknown) => PeeringServerAddresses.encode(withOffer({ Addresses }, offer as GatewayOffer)).finish()

t.test('it arrives beside the addresses', async t => {
  const offer = { gateways: ['198.51.100.1:8443', '[2001:db8::1]:443', 'gateway.example:443'], way: 'reverse' }
  const decoded = PeeringServerAddresses.decode(sent(offer))
  t.same(decoded.Addresses, Addresses, 'the addresses are unchanged')
  t.same(offerOf(decoded), offer, 'the offer is decoded')
  t.equal(offerOf({ Addresses }), undefined)
})

t.test('one that is malformed or too large is none', async t => {
  const gatewaysOf = [
    ['no port'],
    [':8443'],
    ['host:99999'],
    Array.from({ length: 17 }, () => 'host:1'),
    [`${'x'.repeat(20_000)}:1`],
    'host:1',
  ]
  const offers = [null, { gateways: [], way: 'other' }, ...gatewaysOf.map(gateways => ({ gateways, way: 'direct' }))]
  t.same(
    offers.filter(offer => offerOf(PeeringServerAddresses.decode(sent(offer))) !== undefined),
    [],
  )
})
