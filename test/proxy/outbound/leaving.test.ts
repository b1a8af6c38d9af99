// A caller leaves a target whose calls keep failing. The proxy and its servers are real.
import { once } from 'node:events'
import { request, type ServerResponse } from 'node:http'
import type { AddressInfo } from 'node:net'
import t, { type Test } from 'tap'
import { listening, startChainScene, subsets } from '../../support/scenes/chain-scene.ts'
import { protocols, startProtocolScene, type Answer, type Behaviour, type Protocol } from '../../support/scenes/protocol-scene.ts'
import { call, sidecarSelf, until } from '../../support/scenes/proxy-scene.ts'

const failover = { Kind: 'service-resolver', Name: 'api', Failover: { '*': { Targets: [{ Service: 'backup' }] } } }
const passive = (PassiveHealthCheck: object) => ({
  Kind: 'service-defaults',
  Name: 'web',
  UpstreamConfig: { Defaults: { PassiveHealthCheck } },
})

async function start(t: Test, protocol: Protocol, entries: object[] = [failover]) {
  const scene = await startProtocolScene(t, protocol, entries, { others: ['backup'] })
  const [backup, api] = [scene.servers.at(-1)!, scene.servers.slice(0, -1)]
  const behave = (how: (path: string) => Behaviour) => api.forEach(server => (server.behave = how))
  const seenByApi = () => api.reduce((sum, { seen }) => sum + seen.length, 0)
  return { ...scene, api, backup, behave, seenByApi }
}

const failures = (answers: Answer[]) => answers.filter(({ status }) => status !== 200).length

/** Sends calls until `api` is left. Some of the first ones may already move. */
async function untilLeft({ ask, metric }: Awaited<ReturnType<typeof start>>): Promise<void> {
  while ((await metric('failovers_total', 'direction="over"')) === 0) await ask().catch(String)
}

for (const protocol of protocols) {
  t.test(`${protocol}: calls leave a target that answers 503, and return when it has recovered`, async t => {
    const { askAll, ask, behave, backup, seenByApi, metric } = await start(t, protocol)
    behave(() => 503)
    const answers = await askAll(80, '/', {}, 'order')
    t.equal(failures(answers.slice(0, 2)), 2, "the first callers get the app's response")
    t.ok(failures(answers) <= 16, `few calls fail: ${failures(answers)} of 80`)
    t.equal(seenByApi() + backup.seen.length, 80, 'no POST is sent twice')
    t.ok((await metric('next_trial_seconds', 'target="api",endpoint="",cause="errors"')) <= 20, 'a metric has the next trial')
    behave(() => 200)
    await until(async () => (await ask()).status === 200 && (await metric('failovers_total', 'direction="back"')) === 1)
    await askAll(200)
    const before = backup.seen.length
    await askAll(10)
    t.equal(backup.seen.length, before, 'all calls are back')
  })

  t.test(`${protocol}: calls leave a target that resets its responses after their head`, async t => {
    const scene = await start(t, protocol)
    scene.behave(() => 'cut')
    await untilLeft(scene)
    t.equal(await scene.metric('failover_target'), 1, 'the backup gets the calls')
  })

  t.test(`${protocol}: 500 does not make calls leave, but ejects an instance`, async t => {
    const { askAll, behave, backup, metric } = await start(t, protocol)
    behave(() => 500)
    await askAll(40)
    t.equal(backup.seen.length, 0, 'no call fails over')
    t.equal(await metric('ejections_total'), 1, 'the default limit of one instance is ejected')
  })
}

for (const protocol of ['http', 'http2'] as const) {
  t.test(`${protocol}: a GET whose trial fails is repeated at the working target`, async t => {
    const scene = await start(t, protocol)
    scene.behave(() => 503)
    await untilLeft(scene)
    const [before, answers] = [scene.seenByApi(), [] as Answer[]]
    await until(async () => answers.push(await scene.ask()) > 0 && scene.seenByApi() >= before + 3)
    t.equal(failures(answers), 0, 'no caller notices three trials')
  })
}

t.test("one instance's broken responses eject it, and move no call", async t => {
  const { ask, api, backup, metric } = await start(t, 'http')
  api[0]!.behave = () => 'cut'
  for (let i = 0; i < 60; i += 1) await ask().catch(String)
  t.equal(await metric('ejections_total'), 1, 'the instance is ejected')
  t.equal(backup.seen.length, 0, 'no call fails over')
})

t.test('while some calls move, those of a user stay together', async t => {
  const LoadBalancer = { Policy: 'ring_hash', HashPolicies: [{ Field: 'header', FieldValue: 'x-user' }] }
  const scene = await start(t, 'http', [{ ...failover, LoadBalancer }, passive({ MaxFailures: 1000 })])
  // Four failures leave the target about 60% of its calls. Denied calls then change nothing.
  scene.behave(() => 503)
  while (scene.seenByApi() < 4) await scene.ask('/', {}, 'order')
  scene.behave(() => 403)
  const statusesOf = async (user: number) => new Set((await scene.askAll(4, '/', { 'x-user': `user-${user}` })).map(each => each.status))
  const users: string[] = []
  for (let user = 0; user < 30; user += 1) users.push([...(await statusesOf(user))].join())
  t.ok(users.includes('403') && users.includes('200'), 'some users stay, and some move')
  t.ok(users.filter(each => each.includes(',')).length <= 5, 'only a trial separates the calls of a user')
})

t.test('calls return from a target whose circuit breaker refuses them', async t => {
  const { port, askAll, behave, backup, seenByApi } = await start(t, 'http', [
    failover,
    {
      Kind: 'service-router',
      Name: 'api',
      Routes: [{ Match: { HTTP: { PathExact: '/hold' } }, Destination: { Service: 'backup', RequestTimeout: '1h' } }],
    },
    { Kind: 'service-defaults', Name: 'web', UpstreamConfig: { Defaults: { Limits: { MaxConcurrentRequests: 1 } } } },
  ])
  backup.behave = () => 'silence'
  void call(port, '/hold').catch(String)
  await until(() => backup.seen.length === 1)
  behave(() => (seenByApi() % 4 === 0 ? 503 : 200))
  const answers = await askAll(300, '/', {}, 'order')
  t.ok(
    answers.some(({ headers }) => headers['x-isthmus-overloaded']),
    'the limit refuses moved calls',
  )
  t.ok(failures(answers) < 130, `about as many calls fail as without failover: ${failures(answers)} of 300`)
})

t.test('denials and rate limits do not make calls leave', async t => {
  const { askAll, behave, backup } = await start(t, 'http')
  for (const status of [403, 404, 429]) {
    behave(() => status)
    await askAll(20)
  }
  t.equal(backup.seen.length, 0, 'no call fails over')
})

/** Starts `shop`, whose one instance of v1 is behind a real sidecar, and fails over to v2. */
async function startShop(t: Test) {
  const world = await startChainScene(t)
  world.tell([{ Kind: 'service-resolver', Name: 'shop', DefaultSubset: 'v1', Subsets: subsets, Failover: { v1: { ServiceSubset: 'v2' } } }])
  await listening(world)
  return world
}

// At its limit, a sidecar resets a new stream, and answers a request on an open one with a marked 503.
for (const hasIdleStream of [false, true]) {
  t.test(`a sidecar's limit does not make calls leave, ${hasIdleStream ? 'on an open' : 'on a new'} stream`, async t => {
    const world = await startShop(t)
    const app = world.apps['v1']!
    const hold = async () => {
      const received = once(app, 'request') as Promise<[unknown, ServerResponse]>
      const ended = call(world.port(), '/slow').catch(String)
      const [, response] = await received
      return () => response.end() && ended
    }
    await hold()
    if (hasIdleStream) await (await hold())()
    const { port: appPort } = app.address() as AddressInfo
    world.scene.east.tell('shop-v1', [
      ['self', 'shop-v1', sidecarSelf('east', 'shop', 'http', appPort, { proxyId: 'shop-v1', maxInboundConnections: 1 })],
    ])
    await until(() => JSON.stringify(world.sidecars['v1']!.status.plan()).includes('"maxInboundConnections":1'))
    const answers = new Set<string>()
    for (let i = 0; i < 20; i += 1) {
      const { status, headers } = await call(world.port(), '/')
      answers.add(`${status} ${String(headers['x-isthmus-overloaded'])}`)
    }
    t.strictSame([...answers], [hasIdleStream ? '503 true' : '503 undefined'], 'the limit refuses 20 calls, and none fails over')
  })
}

t.test("an app that marks its 503 as a sidecar's limit is left all the same", async t => {
  const world = await startShop(t)
  world.apps['v1']!.prependListener('request', (_, response) => response.setHeader('x-isthmus-overloaded', 'true'))
  for (let i = 0; i < 20; i += 1) await call(world.port(), '/bad')
  t.ok(world.seen['v2']!.length > 0, 'calls fail over')
})

t.test('calls leave a target that resets them', async t => {
  const { askAll, behave } = await start(t, 'grpc')
  behave(() => 'break')
  t.ok(failures(await askAll(80)) <= 16, 'the backup serves most calls')
})

t.test('calls leave a target that lets them time out', async t => {
  const { port, behave, metric } = await start(t, 'http', [{ ...failover, RequestTimeout: '50ms' }])
  behave(() => 'silence')
  await Promise.all(Array.from({ length: 12 }, () => call(port, '/')))
  t.equal(await metric('failover_target'), 1, 'the backup gets the calls')
})

/** Sends a request, and gives up as soon as a server has it. */
async function abandon(port: number, seen: () => number): Promise<void> {
  const before = seen()
  const sent = request({ host: '127.0.0.1', port, path: '/poll', agent: false }).on('error', () => {})
  sent.end()
  await until(() => seen() > before)
  sent.destroy()
}

t.test('calls leave a target that has stopped answering while callers give up', async t => {
  const { port, behave, backup, seenByApi } = await start(t, 'http')
  behave(() => 'silence')
  while (backup.seen.length === 0) await abandon(port, () => seenByApi() + backup.seen.length)
  t.ok(seenByApi() >= 2, 'the backup gets a call, although none has timed out')
})

t.test('abandoned long polls do not count while other calls are answered', async t => {
  const { port, askAll, behave, backup, seenByApi, metric } = await start(t, 'http', [failover, passive({ MaxFailures: 1 })])
  behave(path => (path === '/poll' ? 'silence' : 200))
  const polls = Array.from({ length: 9 }, () =>
    request({ host: '127.0.0.1', port, path: '/poll', agent: false })
      .on('error', () => {})
      .end(),
  )
  await until(() => seenByApi() === polls.length)
  for (const endMs = performance.now() + 1600; performance.now() < endMs;) await askAll(3)
  for (const poll of polls) poll.destroy()
  await until(async () => (await metric('requests_total', 'class="none"')) === polls.length)
  await askAll(3)
  t.equal(backup.seen.length, 0, 'no call fails over')
  t.equal(await metric('ejections_total'), 0, 'no instance is ejected')
})

t.test('EnforcingConsecutive5xx = 0 turns moving off', async t => {
  const off = await start(t, 'http', [failover, passive({ EnforcingConsecutive5xx: 0 })])
  off.behave(() => 503)
  t.equal(failures(await off.askAll(40)), 40, 'all calls stay')
})

t.test("if all targets fail, callers get the apps' own responses", async t => {
  const { askAll, behave, backup, servers } = await start(t, 'http', [failover, passive({ MaxFailures: 1000 })])
  behave(() => 503)
  backup.behave = () => 503
  const bodies = new Set((await askAll(60)).map(({ body }) => Number(body)))
  t.strictSame(bodies, new Set(servers.map(({ port }) => port)), 'each response comes from an app')
})
