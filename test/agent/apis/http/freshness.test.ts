/** What is written through one server is seen through every other one at once, although these hear of it late; and what a server answers that is cut off. */
import t from 'tap'
import { eventually } from '../../../support/until.ts'
import { severalServers } from '../../../support/scenes/several-servers.ts'

/** Longer than a test takes. */
const lateMs = 30_000

interface Answer {
  status: number
  body: unknown
  lastContactMs: number
  knownLeader: string | null
  index: string | null
}

async function call(method: string, url: string, body?: unknown, token?: string): Promise<Answer> {
  const answer = await fetch(url, {
    method,
    ...(body !== undefined && { body: typeof body === 'string' ? body : JSON.stringify(body) }),
    ...(token !== undefined && { headers: { 'X-Consul-Token': token } }),
  })
  const text = await answer.text()
  const header = (name: string) => answer.headers.get(name)
  return {
    status: answer.status,
    body: /^[[{"]|^(?:true|false|null)/.test(text) ? JSON.parse(text) : text,
    lastContactMs: Number(header('x-consul-lastcontact')),
    knownLeader: header('x-consul-knownleader'),
    index: header('x-consul-index'),
  }
}

t.test('reads see what another server has acknowledged, unless they may be stale', async t => {
  const cluster = await severalServers({ lateMs })
  t.teardown(() => cluster.close())
  const [one, two] = [await cluster.start('one'), await cluster.start('two')]
  await call('PUT', `${one.url}/v1/kv/a`, 'first')
  const read = async (query = '') => (await call('GET', `${two.url}/v1/kv/a?raw&${query}`)).body
  t.equal(await read('stale'), '')
  t.equal(await read(), 'first')
  await call('PUT', `${one.url}/v1/kv/a`, 'second')
  t.equal(await read('stale'), 'first')
  t.equal(await read('consistent'), 'second')

  await call('PUT', `${one.url}/v1/catalog/register`, { Node: 'n', Address: '10.0.0.1', Service: { Service: 'web' } })
  const instances = async (query: string) => ((await call('GET', `${two.url}/v1/health/service/web?${query}`)).body as unknown[]).length
  t.same(await instances('stale'), 0, 'a stale read does not see the registration yet')
  t.same(await instances('cached'), 0, 'a cached read does not see it yet')
  t.same(await instances(''), 1, 'a default read sees it')

  const { ID: id } = (await call('PUT', `${one.url}/v1/session/create`, {})).body as { ID: string }
  t.match((await call('GET', `${two.url}/v1/session/info/${id}`)).body, [{ ID: id }])
})

t.test('a write is judged by what the other servers have acknowledged', async t => {
  const cluster = await severalServers({ lateMs })
  t.teardown(() => cluster.close())
  const [one, two] = [await cluster.start('one'), await cluster.start('two')]
  await call('PUT', `${one.url}/v1/kv/a`, 'first')
  const { index } = await call('GET', `${one.url}/v1/kv/a`)
  t.equal((await call('PUT', `${two.url}/v1/kv/a?cas=${index}`, 'second')).body, true)
  t.equal((await call('PUT', `${one.url}/v1/kv/a?cas=${index}`, 'third')).body, false)
  const { index: next } = await call('GET', `${one.url}/v1/kv/a`)
  const set = { KV: { Verb: 'cas', Key: 'a', Index: Number(next), Value: '' } }
  t.equal((await call('PUT', `${two.url}/v1/txn`, [set])).status, 200)

  const { ID: id } = (await call('PUT', `${one.url}/v1/session/create`, { Node: 'one' })).body as { ID: string }
  t.equal((await call('PUT', `${two.url}/v1/kv/lock?acquire=${id}`, '')).body, true)
  t.equal((await call('PUT', `${one.url}/v1/kv/lock?acquire=${id}`, '')).body, true)
  t.match((await call('PUT', `${two.url}/v1/session/renew/${id}`)).body, [{ ID: id }])
  t.equal((await call('PUT', `${two.url}/v1/session/destroy/${id}`)).body, true)
  t.same((await call('GET', `${one.url}/v1/session/list`)).body, [])

  const web = { Kind: 'service-defaults', Name: 'web', Protocol: 'http' }
  await call('PUT', `${one.url}/v1/config`, web)
  const router = { Kind: 'service-router', Name: 'web', Routes: [] }
  t.equal((await call('PUT', `${two.url}/v1/config`, router)).body, true, 'the protocol that it needs was set through another server')
  t.match((await call('DELETE', `${one.url}/v1/config/service-defaults/web`)).status, 500, 'the router needs it')
})

t.test('a new token is known to every server, and a deleted one to none', async t => {
  const acl = { enabled: true, default_policy: 'deny' as const, tokens: { initial_management: '7f0f4ab5-0a52-4a0b-8a19-b4f9a8f9a1f2' } }
  const cluster = await severalServers({ lateMs, settings: { acl } })
  t.teardown(() => cluster.close())
  const [one, two] = [await cluster.start('one'), await cluster.start('two')]
  const management = acl.tokens.initial_management
  const rules = 'key_prefix "" { policy = "write" } agent_prefix "" { policy = "read" }'
  const policy = await call('PUT', `${one.url}/v1/acl/policy`, { Name: 'p', Rules: rules }, management)
  t.equal(policy.status, 200)
  const invalid = `${two.url}/v1/acl/tokens?stale&consistent`
  t.equal((await call('GET', invalid)).status, 403, 'authorization precedes the check of the read options')
  t.equal((await call('GET', invalid, undefined, management)).status, 400, 'an authorized caller learns that they are invalid')
  const created: string[] = []
  for (const [method, path] of [
    ['GET', '/v1/agent/self'],
    ['GET', '/v1/kv/?keys&stale'],
    ['PUT', '/v1/kv/a'],
    ['GET', '/v1/kv/a'],
    ['GET', '/v1/acl/token/self'],
  ] as const) {
    const made = await call('PUT', `${one.url}/v1/acl/token`, { Policies: [{ Name: 'p' }] }, management)
    const { SecretID: secret, AccessorID: accessor } = made.body as { SecretID: string; AccessorID: string }
    t.equal((await call(method, two.url + path, undefined, secret)).status, 200, `${method} ${path}`)
    created.push(accessor)
    await call('DELETE', `${one.url}/v1/acl/token/${accessor}`, undefined, management)
    t.equal((await call('GET', `${two.url}/v1/kv/a`, undefined, secret)).status, 403)
  }
})

t.test('a server that is cut off hands out no key, and judges tokens as long as down_policy says', async t => {
  const root = '7f0f4ab5-0a52-4a0b-8a19-b4f9a8f9a1f2'
  for (const [down_policy, limitMs] of [
    ['deny', 30_000],
    ['extend-cache', 72 * 3_600_000],
  ] as const) {
    const acl = { enabled: true, default_policy: 'deny' as const, down_policy, tokens: { initial_management: root } }
    const cluster = await severalServers({ settings: { acl } })
    t.teardown(() => cluster.close())
    const { url, view } = await cluster.start('one')
    const ask = (path: string) => call('GET', url + path, undefined, root)
    const [stale, leaf] = ['/v1/catalog/nodes?stale', '/v1/agent/connect/ca/leaf/api']
    t.equal((await ask(leaf)).status, 200)
    view.cut(limitMs - 20_000)
    t.equal((await ask(stale)).status, 200, down_policy)
    t.match(await ask(leaf), { status: 500, body: /^No cluster leader/ })
    view.cut(limitMs + 1)
    t.match(await ask(stale), { status: 500, body: /down_policy refuses all tokens/ })
    view.heal()
    t.equal((await ask(leaf)).status, 200)
  }
})

t.test('a server that is cut off answers what it can', async t => {
  const cluster = await severalServers()
  t.teardown(() => cluster.close())
  const [one, two] = [await cluster.start('one'), await cluster.start('two')]
  await call('PUT', `${one.url}/v1/kv/a`, 'first')
  const { index } = await call('GET', `${two.url}/v1/kv/a`)
  const waiting = call('GET', `${two.url}/v1/kv/a?index=${index}&wait=60s`)
  const patient = call('GET', `${two.url}/v1/kv/a?index=${index}&wait=10s&stale`)
  // Until both wait.
  await new Promise(resolve => setTimeout(resolve, 300))
  two.view.cut()
  for (const [method, path] of [
    ['GET', '/v1/kv/a'],
    ['GET', '/v1/kv/a?consistent'],
    ['GET', '/v1/kv/a?max_stale=1ms'],
  ] as const) {
    t.match(await call(method, two.url + path), { status: 500, body: /^No cluster leader/, knownLeader: 'false' }, path)
  }
  t.match(await call('GET', `${two.url}/v1/kv/a?stale&raw`), { status: 200, body: 'first' })
  t.equal((await call('GET', `${two.url}/v1/agent/services`)).status, 200)
  t.match(await waiting, { status: 500, body: /^No cluster leader/ })
  const stale = await call('GET', `${two.url}/v1/kv/a?stale&raw`)
  t.match(stale, { status: 200, body: 'first', knownLeader: 'false' })
  t.ok(stale.lastContactMs >= 7000, `last contact ${stale.lastContactMs} ms ago`)
  t.match(await call('PUT', `${two.url}/v1/kv/a`, 'second'), { status: 500, body: /^No cluster leader/ })
  t.equal((await patient).status, 200)
  two.view.heal()
  await eventually(async () => (await call('PUT', `${two.url}/v1/kv/a`, 'second')).status === 200)
  t.match(await call('GET', `${two.url}/v1/kv/a?stale&raw`), { status: 200, body: 'second', knownLeader: 'true', lastContactMs: 0 })
})
