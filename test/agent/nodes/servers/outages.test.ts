/** What a server answers while the store or another server is away. */
import type { IncomingMessage } from 'node:http'
import t from 'tap'
import type { Subscription } from '../../../../src/agent/state/catalog/tables/topics.ts'
import { ServerRelay } from '../../../../src/agent/wiring/cluster/server-relay.ts'
import type { ServerLink } from '../../../../src/agent/wiring/cluster/server-links.ts'
import { ServerRecord } from '../../../../src/agent/nodes/servers/server-table.ts'
import type { Servers } from '../../../../src/agent/nodes/servers/servers.ts'
import { MeshError, messageOf } from '../../../../src/lib/errors.ts'
import { silentLogger } from '../../../../src/lib/log.ts'
import { TunnelAgent } from '../../../../src/agent/client/relay/relay.ts'
import { getEventListeners } from 'node:events'
import { FakeClock } from '../../../support/fake-clock.ts'
import { severalServers } from '../../../support/scenes/several-servers.ts'
import { eventually } from '../../../support/until.ts'

t.test('a report of a TTL check counts while the store is away, and is written when it is back', async t => {
  const cluster = await severalServers()
  t.teardown(() => cluster.close())
  const { parts, view, url } = await cluster.start('one')
  await parts.localAgent.registerCheck({ id: 'disk', name: 'disk', ttlMs: 3_600_000, status: 'passing' })
  view.cut()
  const { status } = await fetch(`${url}/v1/agent/check/fail/disk`, { method: 'PUT' })
  t.same(status, 200, 'the update is accepted without the store')
  t.same(parts.localAgent.checks().get('disk')?.status, 'critical', 'the check has the new status')
  view.heal()
  await eventually(() => parts.tables.checkOf('one', 'disk')?.status === 'critical')
})

/** Passes a request on to the leader `two` over this link. After `electedMs`, this server leads. */
async function passOn(link: Partial<ServerLink> | undefined, electedMs = Infinity) {
  const clock = new FakeClock()
  const beganMs = clock.monotonicMs()
  const record = (id: string) => ServerRecord.parse({ id, node: id, address: '127.0.0.1', nodePort: 1 })
  const servers = {
    own: record('one'),
    leader: record('two'),
    get isLeading() {
      return clock.monotonicMs() - beganMs >= electedMs
    },
  } as Servers
  const relay = new ServerRelay({
    servers,
    links: { to: () => Promise.resolve(link as ServerLink | undefined) },
    tables: { subscribe: () => ({ close() {} }) as Subscription },
    defaultToken: () => '',
    clock,
    logger: silentLogger(),
  })
  const request = { method: 'PUT', url: '/', headers: {}, rawHeaders: [] } as unknown as IncomingMessage
  const { signal } = new AbortController()
  let outcome: string | undefined
  void relay.answerOfLeader({ request, body: Buffer.alloc(0), askedNode: 'one', from: '', signal }).then(
    () => (outcome = 'answered here'),
    (error: unknown) => (outcome = messageOf(error)),
  )
  await eventually(async () => {
    await clock.advance(500)
    return outcome !== undefined
  })
  return { outcome, hasLeak: getEventListeners(signal, 'abort').length > 1 }
}

t.test('a request waits for the election after the leader was killed', async t => {
  t.same(await passOn(undefined, 8000), { outcome: 'answered here', hasLeak: false })
})

t.test('a server whose certificate the leader refuses names the clocks', async t => {
  const refusal = new MeshError('unauthorized', 'the certificate of this agent is not accepted: CERT_NOT_YET_VALID')
  const connection = { isUp: true, call: () => Promise.reject(refusal) } as unknown as ServerLink['connection']
  const tunnels = new TunnelAgent(() => {
    throw refusal
  })
  t.same(await passOn({ connection, tunnels }), {
    outcome: `No cluster leader: the leading server two refuses this one: ${refusal.message}; compare the clocks of both`,
    hasLeak: false,
  })
})
