/** What the catalog says of nodes that connect, break off, leave and stay away. */
import t, { type Test } from 'tap'
import { Liveness } from '../../../../src/agent/mesh/members/liveness.ts'
import { createLogger, silentLogger } from '../../../../src/lib/log.ts'
import { FakeClock } from '../../../support/fake-clock.ts'
import { memberScene, nodeSet } from '../../../support/scenes/member-scene.ts'
import { eventually } from '../../../support/until.ts'

async function scene(t: Test) {
  const clock = new FakeClock()
  const made = await memberScene({ clock })
  const liveness = new Liveness({ ...made, reconnectTimeoutMs: 120_000, clock, logger: silentLogger() })
  t.teardown(async () => {
    liveness.close()
    await made.close()
  })
  const health = () => made.tables.checksOfNode('app-1').value.map(({ status, output }) => `${status}: ${output}`)
  /** Waits for the store, which has its own time. */
  const becomes = (state: string, check: string[]) =>
    eventually(() => made.members.named('app-1')[0]?.state === state && JSON.stringify(health()) === JSON.stringify(check))
  const from = await made.admit('app-1')
  return { ...made, clock, liveness, from, becomes }
}

const alive = 'passing: Agent alive and reachable'
const lost = 'critical: Agent not live or unreachable'
const set = (sequence: number) => nodeSet('app-1', [1, sequence], { services: [{ service: 'web' }] })

t.test('a broken connection makes a node critical after 10 seconds, and the next one passing at once', async t => {
  const { clock, liveness, records, store, from, becomes } = await scene(t)
  const connection = liveness.connected(from)
  await records.apply(set(1), from)
  const { revision } = store
  await clock.advance(60_000)
  t.equal(store.revision, revision, 'a connected node causes no writes')
  connection.close()
  await clock.advance(9000)
  t.equal(store.revision, revision)
  await clock.advance(2000)
  await becomes('failed', [lost])
  liveness.connected(from)
  await becomes('alive', [alive])
  t.equal(store.revision, revision + 2)
})

t.test('a node that leaves is gone at once, and comes back with its next connection', async t => {
  const { liveness, records, tables, members, from, becomes } = await scene(t)
  const connection = liveness.connected(from)
  await records.apply(set(1), from)
  await liveness.left(from)
  t.strictSame(tables.nodes().value, [], 'the node is removed from the catalog')
  t.equal(members.get(from.id)?.state, 'left', 'the member has left')
  connection.close()
  liveness.connected(from)
  await records.apply(set(2), from)
  await becomes('alive', [alive])
  t.equal(tables.instances('web').value.length, 1)
})

t.test('a node whose agent was stopped leaves after 15 seconds, unless it has been back', async t => {
  const { clock, liveness, records, from, becomes } = await scene(t)
  const stop = async () => {
    const connection = liveness.connected(from)
    await records.apply(set(1), from)
    liveness.stopped(from)
    connection.close()
  }
  await stop()
  await becomes('failed', [lost])
  await clock.advance(2000)
  liveness.connected(from).close()
  // The store runs in real time: the beats that follow must see its write.
  await becomes('alive', [alive])
  await clock.advance(14_000)
  await becomes('failed', [lost])
  await stop()
  await clock.advance(16_000)
  await becomes('left', [])
})

t.test('a node whose agent was stopped stays if its proxies run', async t => {
  const { clock, liveness, records, tables, from, becomes } = await scene(t)
  const connection = liveness.connected(from)
  await records.apply(set(1), from)
  liveness.stopped(from, true)
  connection.close()
  await becomes('failed', [lost])
  await clock.advance(60_000)
  // The writes of a node are ordered, so this one follows any that the timers have begun.
  await records.setState(from.id, 'failed')
  t.equal(tables.instances('web').value.length, 1, 'its services stay in the catalog')
})

t.test('a node that stays away is removed with its services; one that was registered through the catalog is not', async t => {
  const { clock, liveness, records, tables, catalog, members, from } = await scene(t)
  await catalog.register({ node: 'external', address: '10.0.0.9' })
  const connection = liveness.connected(from)
  await records.apply(set(1), from)
  connection.close()
  await clock.advance(11_000)
  await eventually(() => members.get(from.id)?.state === 'failed')
  await clock.advance(119_000)
  t.ok(members.get(from.id))
  await clock.advance(3000)
  await eventually(() => members.get(from.id) === undefined)
  t.strictSame(
    tables.nodes().value.map(({ node }) => node),
    ['external'],
  )
})

t.test('what the store refuses is written with a later beat', async t => {
  const made = await memberScene()
  const clock = new FakeClock()
  const from = await made.admit('app-1')
  let tries = 0
  const setState = async (...given: Parameters<typeof made.records.setState>) => {
    if (++tries < 4) throw new Error('disk full')
    await made.records.setState(...given)
  }
  const records = {
    setState,
    claim: (...given: Parameters<typeof made.records.claim>) => made.records.claim(...given),
    leave: (id: string) => made.records.leave(id),
    forget: (id: string) => made.records.forget(id),
  }
  const liveness = new Liveness({ members: made.members, records, clock, logger: silentLogger() })
  t.teardown(async () => {
    liveness.close()
    await made.close()
  })
  await clock.advance(29_000)
  t.equal(tries, 0)
  await clock.advance(4000)
  await eventually(() => made.members.get(from.id)?.state === 'failed')
  t.equal(tries, 4)
})

t.test('a node that is connected from two addresses is named: its data_dir may have been copied', async t => {
  const made = await memberScene()
  const lines: string[] = []
  const logger = createLogger({ level: 'warn', stream: { write: (line: string) => void lines.push(line) } })
  const liveness = new Liveness({ ...made, clock: new FakeClock(), logger })
  t.teardown(async () => {
    liveness.close()
    await made.close()
  })
  const from = await made.admit('app-1')
  const first = liveness.connected(from)
  liveness.connected(from).close()
  t.strictSame(lines, [], 'the former connection may end late')
  const second = liveness.connected({ ...from, address: '127.0.0.9' })
  t.match(
    lines.map(line => JSON.parse(line) as object),
    [{ node: 'app-1', addresses: ['127.0.0.1', '127.0.0.9'], msg: /copies of one data_dir/ }],
  )
  first.close()
  second.close()
  liveness.connected(from)
  t.equal(lines.length, 1, 'a host may get another address')
})
