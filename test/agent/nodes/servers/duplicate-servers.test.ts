/** Two servers must not be one node. */
import t from 'tap'
import { awaitOwnPlace } from '../../../../src/agent/nodes/servers/duplicate-servers.ts'
import { ServerRecord } from '../../../../src/agent/nodes/servers/server-table.ts'
import { FakeClock } from '../../../support/fake-clock.ts'
import { severalServers } from '../../../support/scenes/several-servers.ts'
import { tickingClock } from '../../../support/ticking-clock.ts'

t.test('a server with the name of a running one does not start, and changes nothing', async t => {
  const { clock, stop } = tickingClock()
  const cluster = await severalServers({ clock })
  t.teardown(async () => {
    await cluster.close()
    await stop()
  })
  const one = await cluster.start('one')
  const { id, startedAt } = one.parts.servers.own
  await t.rejects(cluster.start('ONE'), { message: 'another server runs as one, at 127.0.0.1; set another node_name' })
  t.match(one.parts.servers.leader, { id, startedAt })
  t.equal(one.parts.servers.isLeading, true)
})

t.test('a server that was killed starts again at once; one with a copy of its data_dir does not start while it runs', async t => {
  const clock = new FakeClock()
  const own = ServerRecord.parse({ id: 'i', data: 'd', node: 'one', address: '10.0.0.1' })
  let present: ServerRecord | undefined = own
  const start = () => awaitOwnPlace({ get: () => present }, own, clock)
  await start()
  t.equal(clock.monotonicMs(), 0)

  present = { ...own, address: '10.0.0.2' }
  const refused = t.rejects(start(), {
    message: 'the server one at 10.0.0.2 runs with a copy of this data_dir; start this server with an empty one',
  })
  await clock.advance(10_000)
  await refused

  present = { ...own, data: 'lost with its host' }
  const started = start()
  await clock.advance(3000)
  present = undefined
  await clock.advance(200)
  await started
})
