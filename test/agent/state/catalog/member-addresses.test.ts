// The virtual address of a service that runs only in other members of the default sameness group.
import t from 'tap'
import { keys } from '../../../../src/agent/state/catalog/keys.ts'
import { addressOfName, serviceAtMemberAddress } from '../../../../src/agent/state/catalog/member-addresses.ts'
import { World } from '../../mesh/snapshots/world.ts'

let world: World
t.beforeEach(async () => {
  world = await World.open()
  await world.entry({ kind: 'sameness-group', name: 'shop', defaultForFailover: true, members: [{ peer: 'west' }, { peer: 'north' }] })
})
t.afterEach(() => world.close())

async function assign(peer: string, service: string, address: string): Promise<void> {
  await world.put(keys.virtualIp(peer, service), { address })
  await world.put(keys.virtualAddress(address), { peer, service })
}
const remove = (key: string) => world.write([{ op: 'delete', key }])
const addressOf = (service: string) => addressOfName(world.tables, service, '').value
const serviceAt = (address: string) => serviceAtMemberAddress(world.tables, address).value

t.test('NAME.virtual.consul gets an address only from a member of the default group, and a local address takes precedence', async t => {
  await assign('acme', 'api', '240.0.0.1')
  t.equal(addressOf('api'), undefined, 'a peer outside the group')
  await assign('north', 'api', '240.0.0.2')
  t.equal(addressOf('api'), '254.0.0.2', 'a member')
  await assign('', 'api', '240.0.0.3')
  t.equal(addressOf('api'), '240.0.0.3', 'a local service')
  t.equal(serviceAt('254.0.0.2'), 'api', 'the earlier address keeps its name')
})

t.test("a derived virtual address leads to its service until the member's address is pruned", async t => {
  await assign('west', 'api', '247.1.2.3')
  await remove(keys.virtualIp('west', 'api'))
  t.equal(addressOf('api'), undefined, 'the name has no address once the export ends')
  t.equal(serviceAt('254.1.2.3'), 'api', 'a client may still hold it')
  await remove(keys.virtualAddress('247.1.2.3'))
  t.equal(serviceAt('254.1.2.3'), undefined, 'until the reservation is pruned')
})

t.test('an address that fits two services leads to neither', async t => {
  await assign('west', 'api', '241.0.0.9')
  await assign('north', 'db', '242.0.0.9')
  t.equal(serviceAt('254.0.0.9'), undefined)
})
