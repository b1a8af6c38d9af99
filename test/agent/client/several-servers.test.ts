/** Agents and several servers of one cluster: an agent knows all servers, and goes to another one when its own ends. */
import { X509Certificate } from 'node:crypto'
import t from 'tap'
import { join as joinCluster } from '../../../src/agent/client/link/joining.ts'
import { systemClock } from '../../../src/lib/clock.ts'
import { messageOf } from '../../../src/lib/errors.ts'
import { createKey } from '../../../src/lib/tls/signing-request.ts'
import { decodeJoinToken, encodeJoinToken } from '../../../src/wire/cluster/join-token.ts'
import type { OneOfSeveral } from '../../support/scenes/several-servers.ts'
import { eventually } from '../../support/until.ts'
import { addressOf, join, start } from './servers-scene.ts'
import { checkSpeed } from '../../support/speed.ts'

t.test('a join token and the servers name all servers; agents spread over them, and go on when one ends', async t => {
  const { cluster, servers } = await start(t, ['one', 'two', 'three'])
  const { text } = await servers[0]!.parts.nodes.joinTokens.create({ uses: 12 })
  const all = servers.map(addressOf).sort()
  t.strictSame(decodeJoinToken(text).addresses.toSorted(), all)
  const agents = await Promise.all(Array.from({ length: 12 }, (_, i) => join(t, text, `app-${i}`)))
  t.ok(new Set(agents.map(({ server }) => server())).size > 1)
  t.strictSame(agents[0]!.membership.addresses.map(({ host, port }) => `${host}:${port}`).sort(), all)
  const [gone, ...others] = servers as [OneOfSeveral, ...OneOfSeveral[]]
  const endedAt = addressOf(gone)
  await gone.closing.close()
  const tookMs = await eventually(() => agents.every(({ server }) => others.some(each => addressOf(each) === server())))
  checkSpeed(t, 'the agents move', tookMs, 3000)
  const four = await cluster.start('four')
  await eventually(() => others.every(({ parts }) => parts.servers.list().value.length === 3))
  const late = await join(t, (await others[0]!.parts.nodes.joinTokens.create({})).text, 'late')
  const known = new Set(late.membership.addresses.map(({ host, port }) => `${host}:${port}`))
  t.equal(known.has(addressOf(four)), true, 'a later agent knows the new server')
  t.equal(known.has(endedAt), false, 'it does not know the stopped server')
})

t.test('two servers admit no more nodes than a token allows, and give each certificate a serial number of its own', async t => {
  const { servers } = await start(t, ['one', 'two'])
  const { text } = await servers[0]!.parts.nodes.joinTokens.create({ uses: 7 })
  const asked = await Promise.allSettled(
    Array.from({ length: 12 }, async (_, i) => {
      const addresses = [{ host: '127.0.0.1', port: servers[i % 2]!.parts.nodes.port! }]
      const applicant = { node: `app-${i}`, datacenter: undefined, nodeId: '', domain: 'consul' }
      // The token names both servers, and this host may ask only one.
      const token = encodeJoinToken({ ...decodeJoinToken(text), addresses: [`127.0.0.1:${addresses[0]!.port}`] })
      return joinCluster(applicant, {
        joinConfig: { addresses, caFiles: [], token },
        former: undefined,
        key: await createKey(),
        clock: systemClock,
      })
    }),
  )
  const joined = asked.flatMap(each => (each.status === 'fulfilled' ? [each.value] : []))
  const refusals = asked.flatMap(each => (each.status === 'rejected' ? [messageOf(each.reason)] : []))
  t.equal(joined.length, 7)
  t.match(
    refusals,
    Array.from({ length: 5 }, () => /was used 7 times, as often as it may be/),
  )
  t.equal(new Set(joined.map(({ certPem }) => new X509Certificate(certPem).serialNumber)).size, 7)
  const names = servers[1]!.parts.roster.list().filter(({ isServer }) => !isServer)
  t.equal(names.length, 7)
})

t.test('a node may connect to a server that has not heard yet that it joined', async t => {
  const { servers } = await start(t, ['one', 'two'], { lateMs: 1000 })
  const { text } = await servers[0]!.parts.nodes.joinTokens.create({ uses: 6 })
  const agents = await Promise.all(Array.from({ length: 6 }, (_, i) => join(t, text, `app-${i}`)))
  const refusals: unknown[] = []
  for (const { connection } of agents)
    await connection.call('/denied', Buffer.from('{"denials":[]}')).catch((error: unknown) => refusals.push(messageOf(error)))
  t.same(refusals, [])
})

t.test('a host whose answer was lost asks another server, which knows that it was admitted', async t => {
  const { servers } = await start(t, ['one', 'two'], { lateMs: 1000 })
  const { text } = await servers[0]!.parts.nodes.joinTokens.create({ uses: 1 })
  const applicant = { node: 'app-1', datacenter: undefined, nodeId: '', domain: 'consul' }
  const key = await createKey()
  const ids: string[] = []
  for (const server of servers) {
    const token = encodeJoinToken({ ...decodeJoinToken(text), addresses: [addressOf(server)] })
    const { nodeId } = await joinCluster(applicant, {
      joinConfig: { addresses: [], caFiles: [], token },
      former: undefined,
      key,
      clock: systemClock,
    })
    ids.push(nodeId)
  }
  t.equal(ids[0], ids[1])
})

t.test('a host of a partition goes on at another server when its own ends', async t => {
  const { servers } = await start(t, ['one', 'two'], { lateMs: 20 })
  await servers[0]!.parts.partitions.records.create('a', '')
  const ofA = ({ parts }: OneOfSeveral) => parts.partitions.get('a')
  await eventually(() => servers.every(ofA))
  const agent = await join(t, (await ofA(servers[0]!)!.nodes.joinTokens.create({})).text)
  const [gone, other] = (addressOf(servers[0]!) === agent.server() ? servers : servers.toReversed()) as [OneOfSeveral, OneOfSeveral]
  await gone.closing.close()
  await eventually(() => agent.server() === addressOf(other))
  t.match(ofA(other)!.roster.list(), [{ name: 'app-1', state: 'alive', id: agent.membership.identity.nodeId }])
  t.same(
    other.parts.roster.list().filter(each => !each.isServer),
    [],
  )
  t.notMatch(agent.log.join(''), /was deleted/)
})
