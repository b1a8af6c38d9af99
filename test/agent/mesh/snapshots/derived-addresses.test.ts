/** Two services behind a terminating gateway whose names have the same hash. */
import t from 'tap'
import { derivedAddress, derivedOwner } from '../../../../src/agent/mesh/snapshots/derived-addresses.ts'
import { SnapshotBuilder, type SnapshotContext } from '../../../../src/agent/mesh/snapshots/snapshot-builder.ts'
import { Catalog } from '../../../../src/agent/state/catalog/catalog.ts'
import { keys } from '../../../../src/agent/state/catalog/keys.ts'
import { World } from './world.ts'

t.test('the name that was used first keeps the address, and the other gets one of its own', async t => {
  const world = await World.open()
  t.teardown(() => world.close())
  const catalog = new Catalog({ store: world.store, tables: world.tables, datacenter: 'dc1' })
  const writes: Promise<void>[] = []
  const context: SnapshotContext = { ...world.context, reserveAddress: (...given) => void writes.push(catalog.reserveAddress(...given)) }
  const addressOf = (service: string) => derivedAddress({ service, peer: '' }, new SnapshotBuilder(), context)
  const ownerOf = (address: string) => derivedOwner(address, new SnapshotBuilder(), context)?.service
  const link = (...linked: string[]) =>
    world.put(keys.configEntry('terminating-gateway', 'exit'), {
      kind: 'terminating-gateway',
      name: 'exit',
      services: linked.map(name => ({ name })),
    })
  const [first, second] = ['billing-828', 'reports-923']
  await world.service({ service: 'exit', kind: 'terminating-gateway' })
  for (const service of [first, second]) await world.service({ service })
  await link(first)
  const held = addressOf(first)!
  t.equal(held, '252.1.18.245', 'the address is the one that format 6 derives')
  await Promise.all(writes)

  await link(second)
  t.equal(ownerOf(held), undefined, 'the address leads nowhere while its service is gone')
  t.equal(addressOf(second), undefined, 'the other name waits for its reservation')
  await Promise.all(writes)
  await link(first, second)
  t.equal(addressOf(first), held, 'the first name keeps its address')
  t.strictSame([held, addressOf(second)!].map(ownerOf), [first, second], 'each address leads to its own service')
})
