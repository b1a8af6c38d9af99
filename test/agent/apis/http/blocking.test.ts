/** Blocking queries: who waits, who wakes whom, and what a wait costs when its client leaves. */
import { Agent, request as httpRequest } from 'node:http'
import t, { type Test } from 'tap'
import { startHttpServer } from '../../../../src/agent/apis/http/server.ts'
import { silentLogger } from '../../../../src/lib/log.ts'
import { agentWithHttp } from '../../../support/scenes/agent-parts.ts'
import { ask, type RawAnswer } from '../../../support/golden-http.ts'
import { eventually, within } from '../../../support/until.ts'
import { pauseInTurns } from '../../../support/timers.ts'

const agent = await agentWithHttp({ grpc: false })
t.teardown(() => agent.close())

async function put(path: string, body: unknown): Promise<void> {
  const answer = await ask(agent.url, 'PUT', path, {}, typeof body === 'string' ? body : JSON.stringify(body))
  if (answer.status !== 200) throw new Error(`${path}: ${answer.status} ${answer.body.toString()}`)
}

await put('/v1/agent/service/register', { Name: 'web', Port: 1 })
await put('/v1/agent/service/register', { Name: 'other', Port: 2 })

const get = (path: string) => ask(agent.url, 'GET', path)
const indexOf = (answer: RawAnswer) => Number(answer.headers['x-consul-index'])

/** `ms` is only for lower bounds. */
interface Timed {
  answer: RawAnswer
  ms: number
}

async function timed(path: string): Promise<Timed> {
  const started = performance.now()
  const answer = await within(path, get(path))
  return { answer, ms: performance.now() - started }
}

async function blocked(path: string, wait = '10m'): Promise<{ index: number; answer: Promise<Timed> }> {
  const index = indexOf(await get(path))
  const answer = timed(`${path}${path.includes('?') ? '&' : '?'}index=${index}&wait=${wait}`)
  await pauseInTurns(50)
  return { index, answer }
}

for (const [path, change] of [
  ['/v1/health/service/web', () => put('/v1/agent/service/register', { Name: 'web', Port: 11 })],
  ['/v1/catalog/service/web', () => put('/v1/agent/service/register', { Name: 'web', Port: 12 })],
  ['/v1/catalog/services', () => put('/v1/agent/service/register', { Name: 'new', Port: 12 })],
  ['/v1/catalog/nodes', () => put('/v1/catalog/register', { Node: 'ext', Address: '10.0.0.1' })],
  ['/v1/kv/a', () => put('/v1/kv/a', 'x')],
  ['/v1/kv/pre?recurse', () => put('/v1/kv/prefix', 'x')],
  ['/v1/config/service-defaults/web', () => put('/v1/config', { Kind: 'service-defaults', Name: 'web', Protocol: 'http' })],
  ['/v1/connect/intentions', () => put('/v1/connect/intentions/exact?source=a&destination=web', { Action: 'allow' })],
  ['/v1/health/state/any', () => put('/v1/agent/check/register', { Name: 'late', TTL: '1h' })],
] as const) {
  t.test(`${path} wakes when what it reads changes, with a later index`, async t => {
    const { index, answer } = await blocked(path)
    await change()
    const { answer: woken } = await answer
    t.ok(indexOf(woken) > index, `${indexOf(woken)} > ${index}`)
  })
}

t.test('a change elsewhere, or one that changes nothing, wakes nobody', async t => {
  const waits = await Promise.all(
    ['/v1/health/service/web', '/v1/catalog/service/web', '/v1/kv/a', '/v1/config/service-defaults/web'].map(path =>
      blocked(path, '600ms'),
    ),
  )
  await put('/v1/agent/service/register', { Name: 'other', Port: 3 })
  await put('/v1/agent/service/register', { Name: 'web', Port: 12 })
  await put('/v1/kv/b', 'y')
  await put('/v1/kv/a', 'x')
  await put('/v1/config', { Kind: 'service-defaults', Name: 'web', Protocol: 'http' })
  for (const { index, answer } of waits) {
    const { answer: late, ms } = await answer
    t.ok(ms >= 590, `waited ${Math.round(ms)} ms`)
    t.equal(indexOf(late), index)
  }
})

t.test('where there is nothing yet, the index is that of all things of the kind', async t => {
  const last = async (path: string) => (JSON.parse(String((await get(path)).body)) as { ModifyIndex: number }[])[0]!.ModifyIndex
  await put('/v1/config', { Kind: 'service-defaults', Name: 'last', Protocol: 'grpc' })
  const config = await last('/v1/config/service-defaults?filter=Name==last')
  await put('/v1/kv/last', 'written')
  const kv = await last('/v1/kv/last')
  const expected = {
    '/v1/kv/nothing': [404, kv],
    '/v1/kv/nothing/?recurse': [404, kv],
    '/v1/kv/nothing/?keys': [404, kv],
    '/v1/config/service-defaults/nothing': [404, config],
    '/v1/config/service-router': [200, config],
    '/v1/config/http-route': [200, config],
  }
  const answers = await Promise.all(Object.keys(expected).map(async path => [path, await get(path)] as const))
  t.same(Object.fromEntries(answers.map(([path, answer]) => [path, [answer.status, indexOf(answer)]])), expected)
})

t.test('a wait for an empty prefix ends when one of its neighbours changes, and no other key', async t => {
  await put('/v1/kv/settings/app/color', 'red')
  const empty = await blocked('/v1/kv/settings/shared/?recurse')
  await put('/v1/kv/settings/app/color', 'green')
  const { answer } = await empty.answer
  t.same(answer.status, 404, 'the prefix is still empty')
  t.same(indexOf(answer) > empty.index, true, 'the index has advanced')
  const quiet = await blocked('/v1/kv/settings/shared/?recurse', '300ms')
  await put('/v1/kv/elsewhere', 'x')
  t.ok((await quiet.answer).ms >= 290)
})

t.test('a wait for the intentions of a service does not end with those of another', async t => {
  const { answer } = await blocked('/v1/connect/intentions/match?by=destination&name=quiet', '400ms')
  await put('/v1/connect/intentions/exact?source=a&destination=loud', { Action: 'allow' })
  t.ok((await answer).ms >= 390)
  const { answer: own } = await blocked('/v1/connect/intentions/match?by=destination&name=quiet')
  await put('/v1/connect/intentions/exact?source=a&destination=quiet', { Action: 'allow' })
  await t.resolves(own)
})

t.test('coordinates wait too: a client that asks again and again must not spin', async t => {
  for (const path of ['/v1/coordinate/nodes', '/v1/coordinate/node/alpha']) {
    const { answer } = await blocked(path, '300ms')
    t.ok((await answer).ms >= 290, path)
  }
})

/** Returns the timeouts of the waits that have begun since the last call. */
function watchWaits(t: Test): () => number[] {
  const { tables } = agent.parts
  const calls = t.capture(tables, 'waitFor', tables.waitFor.bind(tables))
  return () => calls().map(({ args }) => args[2])
}

t.test('a wait is spread by up to a sixteenth, except from the streaming backend', async t => {
  const waits = watchWaits(t)
  const a = await (await blocked('/v1/catalog/service/web', '800ms')).answer
  t.ok(a.ms >= 790 && waits()[0]! <= 850)
  const b = await (await blocked('/v1/health/service/web', '800ms')).answer
  t.ok(b.ms >= 790 && waits()[0]! <= 800)
  t.same(
    [a.answer, b.answer].map(each => [each.headers['x-consul-query-backend'], each.headers['x-consul-knownleader']]),
    [
      ['blocking-query', 'true'],
      ['streaming', 'false'],
    ],
  )
})

t.test('how long a query waits is configured: where it names no time, and at most', async t => {
  const listen = { host: '127.0.0.1', port: 0 }
  const times = { defaultQueryTimeMs: 200, maxQueryTimeMs: 400 }
  const server = await startHttpServer({ listen, agent: agent.parts, logger: silentLogger(), ...times })
  t.teardown(() => server.close())
  const waited = async (path: string) => {
    const started = performance.now()
    await ask(`http://127.0.0.1:${server.port}`, 'GET', path)
    return performance.now() - started
  }
  const index = indexOf(await get('/v1/kv/a'))
  const waits = watchWaits(t)
  t.ok((await waited(`/v1/kv/a?index=${index}`)) >= 195 && waits()[0]! <= 213)
  t.ok((await waited(`/v1/kv/a?index=${index}&wait=1h`)) >= 395 && waits()[0]! <= 425)
})

t.test('an index from the future waits the whole time, then answers with the real one', async t => {
  const { answer, ms } = await timed('/v1/kv/a?index=999999999&wait=300ms')
  t.ok(ms >= 295)
  t.ok(indexOf(answer) < 999_999_999)
})

t.test('an old index, or none, does not wait', async t => {
  for (const query of ['index=1&wait=10m', 'index=0&wait=10m', 'wait=10m']) await t.resolves(timed(`/v1/kv/a?${query}`), query)
})

t.test('the agent form of a service waits on its hash', async t => {
  const { answer: first } = await timed('/v1/agent/service/web')
  const hash = first.headers['x-consul-contenthash']
  await t.resolves(timed(`/v1/agent/service/web?hash=other&wait=10m`), 'another hash answers at once')
  const waiting = timed(`/v1/agent/service/web?hash=${hash}&wait=10m`)
  await pauseInTurns(50)
  await put('/v1/agent/service/register', { Name: 'web', Port: 99 })
  const { answer } = await waiting
  t.not(answer.headers['x-consul-contenthash'], hash)
  t.equal((JSON.parse(answer.body.toString()) as { Port: number }).Port, 99)
})

t.test('the leaf is the same until it is due: a query with its index waits, one with an older index does not', async t => {
  const path = '/v1/agent/connect/ca/leaf/web'
  const first = await get(path)
  const index = indexOf(first)
  const began = performance.now()
  const same = await get(`${path}?index=${index}&wait=300ms`)
  t.ok(performance.now() - began >= 290)
  t.equal(String(same.body), String(first.body))
  // Waiting would exceed the timeout of this file.
  t.equal(String((await get(`${path}?index=${index - 1}&wait=10m`)).body), String(first.body))
})

t.test('a wait may be longer than the time a client has to read an answer, also on a connection that had one', async t => {
  const hasty = await startHttpServer({
    listen: { host: '127.0.0.1', port: 0 },
    agent: agent.parts,
    logger: silentLogger(),
    limits: { answerTimeoutMs: 100 },
  })
  t.teardown(() => hasty.close())
  const keepAlive = new Agent({ keepAlive: true, maxSockets: 1 })
  t.teardown(() => keepAlive.destroy())
  const status = (path: string) =>
    new Promise((resolve, reject) => {
      const request = httpRequest({ host: '127.0.0.1', port: hasty.port, path, agent: keepAlive }, response => {
        response.resume().once('end', () => resolve([response.statusCode, request.reusedSocket]))
      })
      request.on('error', reject)
      request.end()
    })
  t.same(await status('/v1/kv/a'), [200, false])
  t.same(await status(`/v1/kv/a?index=${indexOf(await get('/v1/kv/a'))}&wait=500ms`), [200, true])
})

t.test('a client that leaves ends its wait', async t => {
  const index = indexOf(await get('/v1/kv/a'))
  const before = process.getActiveResourcesInfo().filter(each => each === 'Timeout').length
  await Promise.all(
    Array.from(
      { length: 20 },
      () =>
        new Promise<void>(resolve => {
          const request = httpRequest(`${agent.url}/v1/kv/a?index=${index}&wait=10m`, { agent: false })
          request.on('error', () => resolve())
          request.end()
          setTimeout(() => request.destroy(), 100)
        }),
    ),
  )
  await t.resolves(eventually(() => process.getActiveResourcesInfo().filter(each => each === 'Timeout').length <= before + 2))
})

t.test('closing the server ends every wait', async t => {
  const own = await agentWithHttp({ grpc: false })
  const index = indexOf(await ask(own.url, 'GET', '/v1/kv/a'))
  const wait = ask(own.url, 'GET', `/v1/kv/a?index=${index}&wait=10m`).then(
    answer => answer.status,
    () => 'ended',
  )
  await pauseInTurns(50)
  await own.close()
  t.match(String(await wait), /^(?:ended|404)$/)
})

t.end()
