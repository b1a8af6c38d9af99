// `?cached` on a host without a server: headers and freshness as Consul's agents give them, tokens, and an outage.
import { createServer } from 'node:http'
import { connect } from 'node:net'
import t, { type Test } from 'tap'
import { ReadCache } from '../../../../src/agent/client/relay/read-cache.ts'
import { Relay } from '../../../../src/agent/client/relay/relay.ts'
import { systemClock } from '../../../../src/lib/clock.ts'
import { agentWithHttp } from '../../../support/scenes/agent-parts.ts'
import { TestLink } from '../../../support/network/server-link.ts'
import { withTokens } from '../../../support/test-tokens.ts'
import { eventually, within } from '../../../support/until.ts'
import { holdTimers } from '../../../support/timers.ts'

async function scene(t: Test) {
  const agent = await agentWithHttp()
  const asked: string[] = []
  // Between the two, so that the test sees what the server is asked.
  const seen = createServer((request, response) => {
    asked.push(request.url!)
    const { headers, method, url } = request
    fetch(`${agent.url}${url}`, { method: method!, headers: new Headers(headers as Record<string, string>) })
      .then(async answer => {
        response.writeHead(answer.status, Object.fromEntries(answer.headers))
        response.end(Buffer.from(await answer.arrayBuffer()))
      })
      // The teardown closes the agent while the cache's next blocking query may be on its way.
      .catch(() => response.destroy())
  })
  const portOf = async (server: typeof seen) => {
    await new Promise<void>(resolve => server.listen(0, '127.0.0.1', resolve))
    return (server.address() as { port: number }).port
  }
  const port = await portOf(seen)
  const link = new TestLink({}, () => connect(port, '127.0.0.1'))
  const defaultToken = () => ''
  let passedMs = 0
  const clock = { ...systemClock, monotonicMs: () => performance.now() + passedMs }
  const relay = new Relay({ link, node: 'web-1', defaultToken, clock })
  const cache = new ReadCache({
    link,
    defaultToken,
    isEnabled: true,
    relay: (request, response) => relay.relay(request, response),
    clock: systemClock,
  })
  const front = createServer((request, response) => cache.relay(request, response))
  const url = `http://127.0.0.1:${await portOf(front)}`
  t.teardown(async () => {
    cache.close()
    relay.close()
    for (const server of [front, seen]) {
      server.closeAllConnections()
      server.close()
    }
    await agent.close()
  })
  const get = async (path: string, headers: Record<string, string> = {}) => {
    const answer = await fetch(`${url}${path}`, { headers })
    const text = await answer.text()
    const { headers: got, status } = answer
    return { status, text, cache: got.get('x-cache'), age: got.get('age'), index: got.get('x-consul-index') ?? '' }
  }
  const register = (name: string, address = '10.0.0.1') =>
    agent.parts.catalog.register({ node: 'n', address: '10.0.0.9', service: { id: name, service: name, address, port: 80 } })
  /** Requests wait for the next server so long after one was heard. */
  const endHold = () => (passedMs += 7000)
  return { agent, link, asked, get, register, cache, endHold }
}

const addressOf = ({ text }: { text: string }) => (JSON.parse(text) as { Service: { Address: string } }[]).map(each => each.Service.Address)

void t.test('the first answer is a miss, later ones are hits, and a change replaces them', async t => {
  const { get, register, asked } = await scene(t)
  await register('web')
  const path = '/v1/health/service/web?cached'
  const first = await get(path)
  t.same(first.status, 200, 'the first read succeeds')
  t.same(first.cache, 'MISS', 'it is a cache miss')
  t.same(first.age, null, 'it has no age')
  t.same(addressOf(first), ['10.0.0.1'], 'it returns the instance')
  const second = await get('/v1/health/service/web?cached&stale')
  t.same(second, { ...first, cache: 'HIT', age: '0' })
  const blocked = Array.from({ length: 20 }, () => get(`${path}&index=${first.index}&wait=30s`))
  await register('web', '10.0.0.2')
  for (const each of await Promise.all(blocked)) t.same(addressOf(each), ['10.0.0.2'])
  t.same(addressOf(await get(path)), ['10.0.0.2'])
  const timed = await get(`${path}&index=999999&wait=50ms`)
  t.same(addressOf(timed), ['10.0.0.2'])
  t.ok(asked.length <= 3, `one query for all: ${asked.join(' ')}`)
})

void t.test('without a server, cached answers say their age, and other requests fail at once', async t => {
  const { get, register, link, endHold } = await scene(t)
  await register('web')
  const beganMs = performance.now()
  await get('/v1/health/service/web?cached')
  link.cut()
  await new Promise(resolve => setTimeout(resolve, 1100))
  const old = await get('/v1/health/service/web?cached')
  t.same(old.status, 200, 'the read succeeds without a server')
  t.same(old.cache, 'HIT', 'it is a cache hit')
  t.same(addressOf(old), ['10.0.0.1'], 'it returns the cached instance')
  t.ok(Number(old.age) >= 1 && Number(old.age) <= Math.ceil((performance.now() - beganMs) / 1000), `age ${old.age}`)
  endHold()
  const release = holdTimers(t, 500)
  for (const path of ['/v1/health/service/web', '/v1/health/service/other?cached', '/v1/kv/a?cached']) {
    const failed = await within('it fails without a timeout', get(path))
    t.equal(failed.status, 500)
    t.match(failed.text, /^No known Consul servers/)
  }
  release()
  await register('web', '10.0.0.3')
  link.connect()
  await eventually(async () => {
    const now = await get('/v1/health/service/web?cached')
    return now.age === '0' && addressOf(now)[0] === '10.0.0.3'
  })
})

void t.test('datacenters are fetched again as Cache-Control demands, and serve as stale if it allows that', async t => {
  const { get, link, asked, endHold } = await scene(t)
  const path = '/v1/catalog/datacenters?cached'
  const caches = async (control: string) => (await get(path, { 'cache-control': control })).cache
  t.equal((await get(path)).cache, 'MISS')
  t.equal((await get(path)).cache, 'HIT')
  t.equal(await caches('max-age=60'), 'HIT')
  t.equal(await caches('max-age=0'), 'MISS')
  t.equal(await caches('must-revalidate'), 'MISS')
  t.equal(asked.length, 3)
  t.same((await get(path, { 'cache-control': 'max-age=soon' })).text, 'Invalid Cache-Control header.')
  link.cut()
  endHold()
  t.equal((await get(path, { 'cache-control': 'max-age=0' })).status, 500)
  const stale = await get(path, { 'cache-control': 'max-age=0, stale-if-error=60' })
  t.same(stale.status, 200, 'stale-if-error lets the read succeed')
  t.same(stale.cache, 'HIT', 'it is a cache hit')
  t.same(stale.text, '["dc1"]', 'it returns the cached datacenters')
})

void t.test('an answer is never shown to another token, nor to one that lost its permission', async t => {
  const { agent, get, register, cache } = await scene(t)
  await register('web')
  const tokens = withTokens(agent)
  const rules = 'service "web" { policy = "read" } node "n" { policy = "read" }'
  await tokens.set('reader', rules)
  const path = '/v1/health/service/web?cached'
  const reader = { 'x-consul-token': 'reader' }
  t.same(addressOf(await get(path, reader)), ['10.0.0.1'])
  t.same(addressOf(await get(path, reader)), ['10.0.0.1'])
  t.same(addressOf(await get(path)), [])
  t.equal((await get(path, { 'x-consul-token': 'unknown' })).status, 403)
  t.equal((await get(`${path}&token=unknown`)).status, 403)
  t.equal((await get(path, { authorization: 'Bearer unknown' })).status, 403)
  t.same(addressOf(await get(path, { authorization: 'Bearer reader' })), ['10.0.0.1'])
  await tokens.set('reader', '')
  await eventually(async () => addressOf(await get(path, reader)).length === 0)
  await tokens.revoke('reader')
  await eventually(async () => (await get(path, reader)).status === 403)
  await eventually(() => cache.size === 1)
})

void t.test('keys, sessions and reads without "cached" are always asked for', async t => {
  const { agent, get, asked } = await scene(t)
  await agent.parts.kv.put('a', Buffer.from('1'), {})
  for (const path of ['/v1/kv/a?cached', '/v1/session/list?cached', '/v1/catalog/services', '/v1/catalog/nodes?cached']) {
    asked.length = 0
    for (let i = 0; i < 3; i++) t.equal((await get(path)).status, 200)
    t.equal(asked.length, 3, path)
  }
  await agent.parts.kv.put('a', Buffer.from('2'), {})
  t.match((await get('/v1/kv/a?cached')).text, Buffer.from('2').toString('base64'))
})
