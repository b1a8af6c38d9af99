// Several servers, of which only one has the URLs.
import t from 'tap'
import { isResponsibleFor } from '../../../../src/agent/operations/notify/posting-server.ts'
import type { ServerRecord } from '../../../../src/agent/nodes/servers/server-table.ts'
import { call, until } from '../../../support/processes.ts'
import { severalServers } from '../../../support/scenes/several-servers.ts'
import { startReceiver } from '../../../support/webhook-receiver.ts'

t.test('exactly one server calls a hook', async t => {
  const callers = (leader: number | undefined, ...hooks: string[][]) => {
    const all = hooks.map((each, i) => ({ id: String(i), hooks: each }) as ServerRecord)
    const list = () => ({ value: all, index: 0, topics: [] }) as never
    return all.flatMap((own, i) => (isResponsibleFor('notify', { own, leader: all[leader ?? -1], list }) ? i : []))
  }
  t.strictSame(callers(1, ['notify'], ['notify']), [1], 'the leader, if it has the URL')
  t.strictSame(callers(0, ['heartbeat'], ['notify'], ['notify']), [1], 'otherwise the first that has it')
  t.strictSame(callers(undefined, [], ['notify'], ['notify']), [1], 'also without a leader')
})

t.test('a server that does not lead posts for the leader', async t => {
  const { files, state } = await startReceiver(t)
  const settings = {}
  const cluster = await severalServers({ settings })
  t.teardown(() => cluster.close())
  const leader = await cluster.start('first')
  Object.assign(settings, { notify_url_file: files.notifyUrlFile, heartbeat_url_file: files.heartbeatUrlFile })
  const poster = await cluster.start('second')
  t.ok(leader.parts.servers.isLeading, 'the leader has no webhook')
  await t.resolves(
    until('a heartbeat arrives', async () => state.beats > 0),
    'the other server reads the problems from it',
  )
  state.reply = () => ({ status: 404 })
  await poster.parts.notifier.test()
  const status = async () => (await call(Number(new URL(leader.url).port), '/v1/isthmus/status')).text
  await t.resolves(
    until('status warns', async () => (await status()).includes('Notifications are not delivered')),
    'and the leader lists its failures',
  )
})
