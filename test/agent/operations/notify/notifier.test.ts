// What a receiver on loopback gets from the notifier, on a fake clock.
import { readFileSync, writeFileSync } from 'node:fs'
import t, { type Test } from 'tap'
import { ofClientAgent, ofLeader } from '../../../../src/agent/operations/diagnostics/notified-problems.ts'
import { type Found, inOrder } from '../../../../src/agent/operations/diagnostics/problems.ts'
import { Notifier, type NotifierOptions } from '../../../../src/agent/operations/notify/notifier.ts'
import { pollMs } from '../../../../src/agent/operations/notify/problem-changes.ts'
import { silentLogger } from '../../../../src/lib/log.ts'
import { catalogScene } from '../../../support/scenes/catalog-scene.ts'
import { until } from '../../../support/until.ts'
import { type Item, type Message, PollClock, startReceiver } from '../../../support/webhook-receiver.ts'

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
  const { state: receiver, messages, server, files } = await startReceiver(t)
  const state = { problems: [] as Found[], hidden: [] as Found[], isResponsible: true, isUnreadable: false, isFull: false, onWrite() {} }
  const config = { datacenter: 'vendor', nodeName: 'vendor', ...files }
  const catalog = await catalogScene()
  const store: NotifierOptions['store'] = {
    list: prefix => catalog.store.list(prefix),
    txn: txn => {
      state.onWrite()
      return state.isFull ? Promise.reject(new Error('no space')) : catalog.store.txn(txn)
    },
  }
  const clock = new PollClock()
  const evidence = { hasSuccess: () => false, isGone: () => false, isUnreported: () => false }
  const read: NotifierOptions['read'] = async open => {
    if (state.isUnreadable) throw new Error('no disk')
    return ofLeader(
      { causes: inOrder(state.problems), all: inOrder([...state.problems, ...state.hidden]), evidence, isComplete: true },
      open,
    )
  }
  const start = () => new Notifier({ config, isResponsible: () => state.isResponsible, read, store, clock, logger: silentLogger() })
  let notifier = start()
  t.teardown(async () => {
    await notifier.close()
    await catalog.close()
  })
  /** Lets the time pass with these problems, and returns the requests that have arrived. */
  const pass = async (seconds: number, problems = state.problems) => {
    state.problems = problems
    for (let left = seconds * 1000; left > 0; left -= pollMs) await clock.poll()
    return messages.splice(0)
  }
  const restart = async () => {
    await notifier.close()
    notifier = start()
  }
  return { state, receiver, config, clock, messages, server, pass, restart, notifier: () => notifier }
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
  t.strictSame(await pass(60, [expiring('web'), { ...away('acme'), severity: 'warning' }]), [], 'not after a restart')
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
  const { receiver, pass, notifier } = await scene(t)
  receiver.reply = () => ({ status: 302 })
  const failed = await pass(60, [away('acme')])
  t.strictSame(notifier().failures, [{ hook: 'notify', cause: 'the receiver answers 302, and redirects are not followed' }])
  const { beats } = receiver
  failed.push(...(await pass(120, [])))
  t.equal(receiver.beats, beats, 'the heartbeat stops meanwhile')
  t.equal(failed.length, 5, 'the delays double')
  receiver.reply = () => ({ status: 200 })
  const delivered = await pass(60)
  t.strictSame(counts(delivered), ['1 began, 0 ended', '0 began, 1 ended'])
  t.strictSame([...new Set(failed.map(each => each.ID))], [delivered[0]!.ID], 'retries have one id')
  t.strictSame(notifier().failures, [], 'the warning ends')
  t.ok(receiver.beats > beats, 'and the heartbeat resumes')
})

t.test('a new receiver is told of the problems that last, once', async t => {
  const { receiver, config, pass, restart } = await scene(t)
  const changeUrl = () => writeFileSync(config.notifyUrlFile, `${readFileSync(config.notifyUrlFile, 'utf8').trim()}-new`)
  t.strictSame(counts(await pass(40, [away('acme')])), ['1 began, 0 ended'])
  changeUrl()
  await restart()
  t.strictSame(counts(await pass(120)), ['1 began, 0 ended'])
  const { reply } = receiver
  receiver.reply = () => ({ status: 404 })
  await pass(40, [away('globex')])
  receiver.reply = reply
  changeUrl()
  t.strictSame(counts(await pass(120)), ['1 began, 1 ended'], 'a message that only the corrected URL has accepted is not repeated')
})

t.test('a URL that changes during a poll gets the problem once', async t => {
  const { state, receiver, config, pass } = await scene(t)
  await pass(30, [away('acme')])
  const changed = `${readFileSync(config.notifyUrlFile, 'utf8').trim()}-new`
  state.onWrite = () => writeFileSync(config.notifyUrlFile, changed)
  await pass(120)
  t.strictSame(receiver.paths, ['/s3cret', '/s3cret-new'])
})

t.test('failures name their cause, and no part of the URL', async t => {
  const { state, config, clock, messages, receiver, server, notifier } = await scene(t)
  const causes = async (test = notifier().test()) => (await test).map(each => each.cause)
  state.isResponsible = false
  receiver.reply = () => ({ status: 0 })
  const hanging = notifier().test()
  await until('the request has arrived', async () => messages.length > 0)
  await clock.advance(10_000)
  t.strictSame(await causes(hanging), ['the receiver does not answer within 10s'])
  server.close().closeAllConnections()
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

t.test('a changed cause is posted, and changed numbers are not', async t => {
  const { pass } = await scene(t)
  const because = (text: string) => [{ ...away('acme'), text }]
  await pass(40, because('It is away for 40s: ECONNREFUSED.'))
  t.strictSame(await pass(60, because('It is away for 2m: ECONNREFUSED.')), [], 'another age')
  t.match(await pass(60, because('It is away for 3m: its key is refused.')), [{ Began: [{ Text: /its key/ }] }], 'another cause')
  t.strictSame(await pass(60, because('It is away for 4m: ECONNREFUSED.')), [], 'each cause is posted once')
})

t.test('an agent that keeps restarting still posts', async t => {
  const { pass, restart } = await scene(t)
  const posted = []
  for (let i = 0; i < 10; i += 1) {
    posted.push(...(await pass(10, [away('acme')])))
    await restart()
  }
  t.strictSame(counts(posted), ['1 began, 0 ended'], 'once')
})

t.test('a due message outlives a restart, although its problem has ended', async t => {
  const { receiver, pass, restart } = await scene(t)
  receiver.reply = () => ({ status: 503 })
  await pass(40, [away('acme')])
  await restart()
  receiver.reply = () => ({ status: 200 })
  t.strictSame(counts(await pass(60, [])), ['1 began, 0 ended', '0 began, 1 ended'])
})

t.test('a full disk keeps no message back', async t => {
  const { state, pass } = await scene(t)
  state.isFull = true
  t.strictSame(counts(await pass(120, [away('acme')])), ['1 began, 0 ended'])
})

t.test('many problems are posted in messages that a receiver accepts', async t => {
  const { receiver, pass } = await scene(t)
  receiver.reply = body => ({ status: body.length > 100_000 ? 413 : 200 })
  const messages = await pass(
    80,
    Array.from({ length: 900 }, (_, i) => away(`customer-${i}-production-eu-central`)),
  )
  t.equal(messages.flatMap(each => each.Began).length, 900, 'each is listed once')
})

t.test('a refused message is shortened, and blocks no later one', async t => {
  const { receiver, pass, notifier } = await scene(t)
  receiver.reply = body => ({ status: body.includes('acme') ? 400 : 200 })
  t.match(
    (await pass(40, [away('acme')])).at(-1),
    { text: /1 new.*see isthmus status/s, IsShortened: true },
    'the last form quotes nothing',
  )
  t.strictSame(notifier().failures, [], 'it counts as delivered')
  t.strictSame(counts(await pass(40, [away('acme'), away('globex')])), ['1 began, 0 ended'], 'the next message is whole')
})

t.test('Retry-After is honoured', async t => {
  const { receiver, pass } = await scene(t)
  receiver.reply = () => ({ status: 429, headers: { 'Retry-After': '60' } })
  t.equal((await pass(90, [away('acme')])).length, 1, 'one attempt in that time')
})

t.test('a heartbeat means that problems were evaluated and would be posted', async t => {
  const { state, receiver, pass, notifier } = await scene(t)
  state.isUnreadable = true
  await pass(120)
  t.equal(receiver.beats, 0, 'none while the problems cannot be read')
  t.match(await notifier().test(), [{ hook: 'notify', cause: /cannot be read/ }], 'the test fails then')
  state.isUnreadable = false
  receiver.beatReply = 'OK (not found)'
  t.strictSame(await notifier().test(), [{ hook: 'heartbeat', cause: 'the receiver answers "not found"' }], 'and for an unknown check')
})

t.test('only the responsible server posts problems of the cluster', async t => {
  const { state, receiver, pass } = await scene(t)
  state.isResponsible = false
  t.strictSame([await pass(120, customers), receiver.beats], [[], 0], 'another server sends nothing')
  state.isResponsible = true
  t.strictSame([counts(await pass(120)), receiver.beats], [['20 began, 0 ended'], 2], 'until it takes over')
  t.strictSame(ofClientAgent('second', true, []).problems, [], 'a joined host has nothing to post')
  t.match(ofClientAgent('second', false, []).problems, [{ problem: { kind: 'server-down' } }], 'unless it has lost the first one')
})
