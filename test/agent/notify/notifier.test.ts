// What a receiver on loopback gets from the notifier, on a fake clock.
import { once } from 'node:events'
import { writeFileSync } from 'node:fs'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { join } from 'node:path'
import { text } from 'node:stream/consumers'
import t, { type Test } from 'tap'
import { ofClientAgent, ofLeader } from '../../../src/agent/diagnostics/notified-problems.ts'
import { type Found, inOrder } from '../../../src/agent/diagnostics/problems.ts'
import { Notifier } from '../../../src/agent/notify/notifier.ts'
import { silentLogger } from '../../../src/lib/log.ts'
import { FakeClock } from '../../support/fake-clock.ts'
import { catalogScene } from '../../support/scenes/catalog-scene.ts'
import { until } from '../../support/until.ts'

type Item = Record<'ID' | 'Kind' | 'Severity' | 'Peer' | 'Text', string>
type Message = Record<'text' | 'ID' | 'Event', string> & Record<'Began' | 'Ended', Item[]>

const pollMs = 5000
const away = (peer: string): Found => ({
  kind: 'peer-silent',
  severity: 'critical',
  peer,
  text: `Peer ${peer} is away.`,
  advice: 'Ask it.',
})
const customers = Array.from({ length: 20 }, (_, i) => away(`customer-${i}`))
const counts = (messages: Message[]) => messages.map(each => `${each.Began.length} began, ${each.Ended.length} ended`)

async function scene(t: Test) {
  const state = { problems: [] as Found[], hidden: [] as Found[], status: 200, isPosting: true, isUnreadable: false, beats: 0 }
  const messages: Message[] = []
  const receiver = createServer(async (request, response) => {
    if (request.url === '/beat') return void response.end(String((state.beats += 1)))
    messages.push(JSON.parse(await text(request)) as Message)
    if (state.status !== 0) response.writeHead(state.status, { location: '/beat' }).end()
  })
  await once(receiver.listen(0, '127.0.0.1'), 'listening')
  const origin = `http://localhost:${(receiver.address() as AddressInfo).port}`
  const directory = t.testdir({ notify: `${origin}/s3cret\n`, beat: `${origin}/beat` })
  const config = {
    datacenter: 'vendor',
    nodeName: 'vendor',
    notifyUrlFile: join(directory, 'notify'),
    heartbeatUrlFile: join(directory, 'beat'),
  }
  const catalog = await catalogScene()
  const clock = new FakeClock()
  let isIdle = false
  const after = clock.after.bind(clock)
  clock.after = (ms, callback) => {
    isIdle ||= ms === pollMs
    return after(ms, callback)
  }
  const read = async () => {
    if (state.isUnreadable) throw new Error('no disk')
    return ofLeader(inOrder(state.problems), inOrder([...state.problems, ...state.hidden]))
  }
  const start = () => new Notifier({ config, isPosting: () => state.isPosting, read, store: catalog.store, clock, logger: silentLogger() })
  let notifier = start()
  t.teardown(async () => {
    await notifier.close()
    receiver.close().closeAllConnections()
    await catalog.close()
  })
  /** Lets the time pass with these problems, and returns the requests that have arrived. */
  const pass = async (seconds: number, problems = state.problems) => {
    state.problems = problems
    for (let left = seconds * 1000; left > 0; left -= pollMs) {
      isIdle = false
      await clock.advance(pollMs)
      await until('the poll has ended', async () => isIdle)
    }
    return messages.splice(0)
  }
  const restart = async () => {
    await notifier.close()
    notifier = start()
  }
  return { state, config, clock, messages, receiver, pass, restart, notifier: () => notifier }
}

t.test('customers that go down together are one message, and so is their return', async t => {
  const { pass } = await scene(t)
  const down = [...(await pass(20, customers.slice(0, 7))), ...(await pass(20, customers.slice(0, 15))), ...(await pass(120, customers))]
  t.strictSame(counts(down), ['20 began, 0 ended'], 'although they are noticed over 40 s')
  t.match(
    down[0]!.text,
    /^isthmus `vendor`: 20 new, 0 ended, 20 open\nCritical: `Peer customer-0 is away.` The same for `.*customer-19`\nNext: `Ask it.`$/,
  )
  const up = [...(await pass(20, customers.slice(10))), ...(await pass(120, []))]
  t.strictSame(counts(up), ['0 began, 20 ended'])
  t.strictSame(up[0]!.Ended.toSorted(byId), down[0]!.Began.toSorted(byId), 'a program can pair them')
})

const byId = (a: Item, b: Item) => a.ID.localeCompare(b.ID)

t.test('flaps are waited out', async t => {
  const { pass } = await scene(t)
  t.strictSame([...(await pass(10, customers)), ...(await pass(60, []))], [], 'a short outage is not posted')
  const mostly = []
  for (let i = 0; i < 8; i += 1) mostly.push(...(await pass(15, [away('acme')])), ...(await pass(5, [])))
  t.strictSame(counts(mostly), ['1 began, 0 ended'], 'one with short recoveries is posted once')
  const others = []
  for (let i = 0; i < 14; i += 1) others.push(...(await pass(10, [away('acme'), away('globex'), away(`flapping-${i}`)])))
  t.strictSame(counts(others), ['1 began, 0 ended'], "other partners' flaps delay a message only for a while")
})

t.test('a problem is posted once, unless it gets worse', async t => {
  const { state, pass, restart } = await scene(t)
  const expiring = (caller: string): Found => ({
    kind: 'share-expiring',
    peer: 'acme',
    service: 'api',
    text: `${caller} expires.`,
    advice: '',
  })
  await pass(40, [expiring('web'), { ...away('acme'), severity: 'warning' }])
  await restart()
  t.strictSame(await pass(60, [expiring('web'), { ...away('acme'), severity: 'warning', text: 'New.' }]), [], 'not after a restart')
  t.strictSame(counts(await pass(40, [expiring('web'), expiring('job'), away('acme')])), ['2 began, 0 ended'], 'more, or critical')
  state.hidden = state.problems
  t.strictSame(await pass(60, []), [], 'a consequence of another problem has not ended')
  Object.assign(state, { hidden: [], isUnreadable: true })
  t.strictSame(counts(await pass(60)), ['1 began, 0 ended'], 'nor has a problem that cannot be read')
  await restart()
  state.isUnreadable = false
  t.strictSame(counts(await pass(60)), ['0 began, 3 ended'], 'an end during a restart is posted')
})

t.test('a failing receiver gets the same message again, and later changes afterwards', async t => {
  const { state, pass, notifier } = await scene(t)
  state.status = 302
  const failed = await pass(60, [away('acme')])
  t.strictSame(notifier().failures, [{ hook: 'notify', cause: 'the receiver answers 302, and redirects are not followed' }])
  const { beats } = state
  failed.push(...(await pass(120, [])))
  t.equal(state.beats, beats, 'the heartbeat stops meanwhile')
  t.equal(failed.length, 5, 'the delays double')
  state.status = 200
  const delivered = await pass(60)
  t.strictSame(counts(delivered), ['1 began, 0 ended', '0 began, 1 ended'])
  t.strictSame([...new Set(failed.map(each => each.ID))], [delivered[0]!.ID], 'retries have one id')
  t.strictSame(notifier().failures, [], 'the warning ends')
  t.ok(state.beats > beats, 'and the heartbeat resumes')
})

t.test('failures name their cause, and no part of the URL', async t => {
  const { state, config, clock, messages, receiver, notifier } = await scene(t)
  const causes = async (test = notifier().test()) => (await test).map(each => each.cause)
  Object.assign(state, { status: 0, isPosting: false })
  const hanging = notifier().test()
  await until('the request has arrived', async () => messages.length > 0)
  await clock.advance(10_000)
  t.strictSame(await causes(hanging), ['the receiver does not answer within 10s'])
  receiver.close().closeAllConnections()
  t.strictSame(await causes(), ['the connection fails (ECONNREFUSED)'])
  writeFileSync(config.notifyUrlFile, 'hooks.example/s3cret')
  t.strictSame(await causes(), [`${config.notifyUrlFile} cannot be read, or has no http or https URL`])
})

t.test("a partner's text is no markup and no mention", async t => {
  const { pass } = await scene(t)
  const hostile = '` @channel <!here> <https://a.example|b>\n# *c*'
  const [message] = await pass(40, [{ ...away('acme'), text: hostile }])
  t.equal(message!.text.split('\n')[1], "Critical: `' @channel ‹!here> ‹https://a.example|b>\\u000a# *c*`")
  t.equal(message!.Began[0]!.Text, hostile, 'programs get it unchanged')
  const many = Array.from({ length: 300 }, (_, i) => ({ ...away(`p${i}`), text: 'x'.repeat(i + 500), advice: 'y'.repeat(2000) }))
  t.ok((await pass(40, many))[0]!.text.length < 16_383, 'many long problems fit into a post')
})

t.test('only the leader posts problems of the cluster', async t => {
  const { state, pass } = await scene(t)
  state.isPosting = false
  t.strictSame([await pass(120, customers), state.beats], [[], 0], 'another server sends nothing')
  state.isPosting = true
  t.strictSame([counts(await pass(120)), state.beats], [['20 began, 0 ended'], 2], 'until it leads')
  t.strictSame(ofClientAgent('second', true).problems, [], 'a joined host has nothing to post')
  t.match(ofClientAgent('second', false).problems, [{ kind: 'server-down' }], 'unless it has lost the first one')
})
