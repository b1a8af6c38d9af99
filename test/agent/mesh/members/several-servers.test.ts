/** Nodes whose agents are connected to different servers of one cluster: which server declares which node lost, and what each one says of it. */
import t from 'tap'
import type { JoinedNode } from '../../../../src/agent/mesh/members/joined-node.ts'
import { nodeSet } from '../../../support/scenes/member-scene.ts'
import { memberServers, type MemberServer, type MemberServers } from '../../../support/scenes/member-servers.ts'
import { runSeed as seed, seeded } from '../../../support/seeded.ts'
import { eventually } from '../../../support/until.ts'

const set = (name: string, sequence: number, service = 'web') => nodeSet(name, [1, sequence], { services: [{ service }] })

/** Sends the sets of nodes, and lets the time pass that their writes wait for others. */
async function report(cluster: MemberServers, server: MemberServer, sequence: number, nodes: JoinedNode[], service?: string) {
  await answered(
    cluster,
    nodes.map(node => server.records.apply(set(node.name, sequence, service), node)),
  )
}

async function answered({ clock }: MemberServers, calls: readonly Promise<unknown>[]) {
  const replies = Promise.all(calls)
  const over = replies.then(
    () => true,
    () => true,
  )
  const pass = async () => {
    await clock.advance(10)
    await new Promise(resolve => setTimeout(resolve, 1))
    return false
  }
  while (!(await Promise.race([over, pass()])));
  await replies
}

const stateAt = ({ members }: MemberServer, id: string) => members.get(id)?.state

t.test('a node that moves to another server is not declared lost by its former one', async t => {
  const cluster = await memberServers(t, ['a', 'b'])
  const { clock, scene, servers } = cluster
  const [a, b] = servers as [MemberServer, MemberServer]
  const node = await scene.admit('app-1')
  const first = a.connects(node)
  await report(cluster, a, 1, [node])
  first.close()
  await clock.advance(9000)
  b.connects(node)
  await report(cluster, b, 2, [node])
  const { revision } = scene.store
  await clock.advance(120_000)
  t.equal(stateAt(a, node.id), 'alive', 'the former server sees the node alive')
  t.equal(stateAt(b, node.id), 'alive', 'the new server sees it alive')
  t.strictSame(scene.store.revision, revision, 'nothing is written')
  t.equal(a.liveness.isConnected(node.id), true, 'the former server counts the node as connected')
  t.equal(a.liveness.isSilent(node.id), false, 'it does not count it as silent')
})

t.test('what one server decides does not overwrite what another one has written meanwhile', async t => {
  const cluster = await memberServers(t, ['a', 'b'])
  const { clock, scene, servers } = cluster
  const [a, b] = servers as [MemberServer, MemberServer]
  const node = await scene.admit('app-1')
  const first = a.connects(node)
  await report(cluster, a, 1, [node])
  first.close()
  // The store is slow for the first server, which does not see either that the node has moved.
  let pass = () => {}
  const late = new Promise<void>(resolve => (pass = resolve))
  let isWriting = false
  a.store.before = () => ((isWriting = true), late)
  await clock.advance(11_000)
  t.equal(isWriting, true)
  b.connects(node)
  await report(cluster, b, 2, [node])
  const states: unknown[] = []
  scene.store.watch('member/', scene.store.revision, {
    onBatch: ({ events }) =>
      states.push(...events.map(({ value }) => (JSON.parse(Buffer.from(value!).toString()) as { state: string }).state)),
    onCompacted() {},
  })
  pass()
  await clock.advance(30_000)
  t.strictSame(
    states.filter(each => each !== 'alive'),
    [],
    'no state other than alive is written',
  )
  t.equal(stateAt(a, node.id), 'alive', 'the node stays alive')
})

t.test('the leading server declares the nodes of an ended one lost: after 30 seconds, a tenth a minute', async t => {
  const cluster = await memberServers(t, ['a', 'b', 'c'])
  const { clock, scene, servers } = cluster
  const [a, b, c] = servers as [MemberServer, MemberServer, MemberServer]
  const nodes = await Promise.all(Array.from({ length: 30 }, (_, i) => scene.admit(`app-${i}`)))
  for (const node of nodes) c.connects(node)
  await report(cluster, c, 1, nodes)
  c.end()
  await clock.advance(20_000)
  const [back, ...gone] = nodes as [JoinedNode, ...JoinedNode[]]
  b.connects(back)
  await report(cluster, b, 2, [back])
  const lost = () => gone.filter(({ id }) => stateAt(b, id) === 'failed').length
  t.equal(lost(), 0)
  t.equal(b.roster.list().filter(({ state }) => state === 'failed').length, 29, 'both servers say that nothing is heard of them')
  t.equal(a.roster.list().filter(({ state }) => state === 'failed').length, 29)
  await clock.advance(12_000)
  await eventually(() => lost() === 2)
  await clock.advance(50_000)
  t.equal(lost(), 2)
  await clock.advance(20_000)
  await eventually(() => lost() === 4)
  t.equal(stateAt(a, back.id), 'alive')
})

t.test('after the end of a server, the nodes of the others have more time as well, because those servers are busy', async t => {
  const cluster = await memberServers(t, ['a', 'b'])
  const { clock, scene, servers } = cluster
  const [a, b] = servers as [MemberServer, MemberServer]
  const node = await scene.admit('app-1')
  const connection = a.connects(node)
  await report(cluster, a, 1, [node])
  await clock.advance(2000)
  b.end()
  connection.close()
  await clock.advance(25_000)
  t.equal(stateAt(a, node.id), 'alive')
  await clock.advance(10_000)
  await eventually(() => stateAt(a, node.id) === 'failed')
})

t.test('a thousand nodes that change their server at once cost a few transactions', async t => {
  const cluster = await memberServers(t, ['a', 'b'])
  const { scene, servers } = cluster
  const [a, b] = servers as [MemberServer, MemberServer]
  const nodes = await Promise.all(Array.from({ length: 1000 }, (_, i) => scene.admit(`app-${i}`)))
  for (const node of nodes) a.connects(node)
  await report(cluster, a, 1, nodes)
  const before = b.store.written
  a.end()
  for (const node of nodes) b.connects(node)
  await report(cluster, b, 7, nodes)
  t.ok(b.store.written - before <= 12, `${b.store.written - before} transactions`)
  t.equal([...b.members.values()].filter(({ server, sequence }) => server === 'b' && sequence === 7).length, 1000)
})

t.test('a node is claimed back if its record names another server although it is still connected', async t => {
  const cluster = await memberServers(t, ['a', 'b'])
  const { clock, scene, servers } = cluster
  const [a, b] = servers as [MemberServer, MemberServer]
  const node = await scene.admit('app-1')
  a.connects(node, 'p1')
  await report(cluster, a, 1, [node])
  // A call on a former connection, which is already closed, arrives late.
  await report(cluster, b, 2, [{ ...node, process: 'p1' }])
  t.equal(a.members.get(node.id)?.server, 'b')
  await clock.advance(5000)
  await eventually(async () => (await clock.advance(100), a.members.get(node.id)?.server === 'a'))
  await clock.advance(60_000)
  t.equal(stateAt(a, node.id), 'alive', 'the node stays alive')
  t.equal(a.members.get(node.id)?.refusedProcess, undefined, 'its process is not refused')
})

t.test('of two agents with one certificate at different servers, the first one stays', async t => {
  const cluster = await memberServers(t, ['a', 'b'])
  const { clock, scene, servers } = cluster
  const [a, b] = servers as [MemberServer, MemberServer]
  const node = await scene.admit('app-1')
  const first = a.connects(node, 'p1')
  await report(cluster, a, 1, [first.node])
  const copy = b.connects(node, 'p2')
  await report(cluster, b, 5, [copy.node], 'other')
  await clock.advance(5000)
  const isKnown = async () => (await clock.advance(100), b.liveness.otherAgentOf(copy.node) !== undefined)
  await eventually(isKnown)
  const { revision } = scene.store
  await clock.advance(60_000)
  t.strictSame([scene.store.revision, a.members.get(node.id)?.server], [revision, 'a'], 'they do not go on claiming it')
  t.equal(b.liveness.otherAgentOf(first.node) !== undefined, false)
  first.close()
  await clock.advance(15_000)
  await eventually(async () => (await clock.advance(100), a.members.get(node.id)?.server === 'b'))
  t.equal(b.liveness.otherAgentOf(copy.node) !== undefined, false, 'it may take the place of the first one once that is gone')
})

t.test('force-leave works at every server, wherever the node is connected', async t => {
  const cluster = await memberServers(t, ['a', 'b'])
  const { clock, scene, servers } = cluster
  const [a, b] = servers as [MemberServer, MemberServer]
  const node = await scene.admit('app-1')
  b.connects(node)
  await report(cluster, b, 1, [node])
  t.equal(await a.roster.forceLeave('app-1', false), true)
  t.equal(stateAt(a, node.id), 'alive')
  await t.rejects(a.roster.forceLeave('app-1', true), { message: /^the node app-1 is connected; to remove it anyway/ })
  t.equal(await a.roster.forceLeave(node.id, true), true)
  await eventually(() => stateAt(b, node.id) === undefined)
  await clock.advance(3000)
  t.equal(b.disconnected.includes(node.id), true, "the node's server disconnects it")
  t.strictSame(b.roster.list(), [], 'that server lists no member')
  t.strictSame(b.tables.nodes().value, [], 'its catalog has no node')
})

t.test('a set that arrives late through a former server never undoes a newer one', async t => {
  const random = seeded(seed)
  for (let round = 0; round < 12; round += 1) {
    const cluster = await memberServers(t, ['a', 'b'])
    const { clock, scene, servers } = cluster
    const node = await scene.admit('app-1')
    const late: (() => Promise<unknown>)[] = []
    let [at, sequence, service] = [0, 0, 'web']
    let connection = servers[at]!.connects(node)
    const send = () => {
      sequence += 1
      const [server, present] = [servers[at]!, nodeSet('app-1', [1, sequence], { services: [{ service }] })]
      return () => server.records.apply(present, node)
    }
    for (let step = 0; step < 15; step += 1) {
      if (random() < 0.5) service = `s${Math.floor(random() * 3)}`
      if (random() < 0.4) {
        // The connection breaks, and its server carries out the call some time later.
        late.push(send())
        connection.close()
        at = 1 - at
        connection = servers[at]!.connects(node)
      } else {
        const calls = [send(), ...(random() < 0.5 ? late.splice(0, 1) : [])]
        await answered(
          cluster,
          calls.map(call => call().catch(() => undefined)),
        )
      }
      await clock.advance(Math.floor(random() * 3000))
    }
    await answered(cluster, [send()()])
    await answered(
      cluster,
      late.map(call => call().catch(() => undefined)),
    )
    await eventually(() => servers.every(({ tables }) => tables.revision === scene.store.revision))
    const found = servers.map(({ tables }) => tables.nodeServices('app-1').value?.services.map(each => each.service))
    t.strictSame(found, [[service], [service]], `seed ${seed}, round ${round}`)
  }
})
