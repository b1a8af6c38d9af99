// The stored metrics ports of proxies.
import t from 'tap'
import { MetricsPorts } from '../../../../src/agent/state/catalog/metrics-ports.ts'
import { World } from '../../mesh/snapshots/world.ts'

t.test('a port is written once, and its record is deleted after its proxy', async t => {
  const world = await World.open()
  t.teardown(() => world.close())
  await world.meshService('api')
  const { store, tables } = world
  const ports = new MetricsPorts(store, tables)
  const api = { node: 'n1', proxyId: 'api-sidecar-proxy', port: 40_000 }
  await ports.note(api)
  await ports.note({ ...api, proxyId: 'gone' })
  const { revision } = await store.list('')
  await ports.note(api)
  t.equal((await store.list('')).revision, revision, 'a repeated report writes nothing')
  await new MetricsPorts(store, tables).note({ ...api, port: 40_001 })
  const portOf = await ports.read()
  t.equal(portOf('n1', 'api-sidecar-proxy'), 40_001, 'a new port replaces the former one')
  t.equal(portOf('n1', 'gone'), undefined, 'and removes the record of a proxy that is not registered')
})
