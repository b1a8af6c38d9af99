// Which token a request has: one reading for every way to send it, and none that lets in what another reader would not. And where a secret
// never stands.
import t from 'tap'
import { createLogger } from '../../../../src/lib/log.ts'
import { agentWithHttp } from '../../../support/scenes/agent-parts.ts'
import { call } from '../../../support/processes.ts'
import { root, withTokens } from '../../../support/test-tokens.ts'

const lines: string[] = []
const logger = createLogger({ level: 'trace', stream: { write: (line: string) => void lines.push(line) } })
const agent = await agentWithHttp({ logger })
t.teardown(() => agent.close())
const tokens = withTokens(agent)
await tokens.set('reader', 'key_prefix "" { policy = "read" }')
await tokens.set('other', 'key_prefix "" { policy = "read" }')

type Headers = Record<string, string | string[]>
const read = async (headers: Headers, query = '') => {
  const { status } = await call(agent.server.port, `/v1/kv/none${query}`, { headers: headers as Record<string, string> })
  return status === 404
}

t.test('a token is taken from each of its places, whatever the case of a header', async t => {
  const good: [Headers, string?][] = [
    [{ 'X-Consul-Token': 'reader' }],
    [{ 'x-consul-token': 'reader' }],
    [{ 'X-CONSUL-TOKEN': 'reader' }],
    [{ Authorization: 'Bearer reader' }],
    [{ authorization: 'bearer reader' }],
    [{}, '?token=reader'],
    [{}, '?token=r%65ader'],
    [{ 'X-Consul-Token': '', Authorization: 'Bearer reader' }],
    [{ 'X-Consul-Token': ['reader', 'reader'] }],
  ]
  for (const [headers, query] of good) t.ok(await read(headers, query), JSON.stringify([headers, query]))
})

t.test('what could be read in two ways lets nobody in', async t => {
  const bad: [Headers, string?][] = [
    [{}],
    [{ 'X-Consul-Token': 'unknown' }],
    [{ 'X-Consul-Token': ['reader', 'other'] }],
    [{ 'X-Consul-Token': ['reader', 'unknown'] }],
    [{ 'X-Consul-Token': 'reader, reader' }],
    [{ Authorization: ['Bearer reader', 'Bearer other'] }],
    [{ Authorization: 'Basic reader' }],
    [{ Authorization: 'reader' }],
    [{}, '?token=reader&token=other'],
    [{}, '?Token=reader'],
    [{ 'X-Consul-Token': 'reader' }, '?token=unknown'],
    [{ 'X-Consul-Token': 'READER' }],
  ]
  for (const [headers, query] of bad) t.notOk(await read(headers, query), JSON.stringify([headers, query]))
})

t.test('a secret stands in no log, no metric and no error', async t => {
  const secret = '3f1d5a52-9a0e-4b52-8f1e-0c7a2f6f9a11'
  await tokens.set(secret, 'key "a" { policy = "read" }')
  const answers: string[] = []
  for (const [headers, query] of [
    [{ 'X-Consul-Token': secret }, ''],
    [{ 'X-Consul-Token': [secret, 'other'] }, ''],
    [{ Authorization: `Bearer ${secret}` }, ''],
    [{}, `?token=${secret}`],
    [{}, `?t%6Fken=${secret}`],
    [{}, `?token=${secret}&index=zz`],
  ] as const) {
    for (const path of ['/v1/kv/b', '/v1/kv/a', '/v1/catalog/nodes', '/v1/none', '/v1/agent/self']) {
      const { text, headers: told } = await call(agent.server.port, `${path}${query}`, {
        headers: headers as unknown as Record<string, string>,
      })
      answers.push(text, JSON.stringify(told))
    }
  }
  const metrics = await call(agent.server.port, '/v1/agent/metrics?format=prometheus', { headers: { 'X-Consul-Token': root } })
  t.ok(
    lines.some(line => line.includes('/v1/kv/b')),
    'requests are logged',
  )
  // The accessor of a test token is made of its secret.
  const text = [...answers, ...lines, metrics.text].join('\n').replaceAll(`accessor-of-${secret}`, '')
  t.notOk(text.includes(secret))
})

t.test('a recursive delete needs all below the prefix, not the key of that name', async t => {
  const remove = async (rules: string) => {
    await tokens.set('t', rules)
    return (await call(agent.server.port, '/v1/kv/app/?recurse', { method: 'DELETE', headers: { 'X-Consul-Token': 't' } })).status
  }
  t.equal(await remove('key "app/" { policy = "write" }'), 403)
  t.equal(await remove('key_prefix "app/" { policy = "write" } key "app/secret" { policy = "deny" }'), 403)
  t.equal(await remove('key_prefix "app/x" { policy = "write" }'), 403)
  t.equal(await remove('key_prefix "app/" { policy = "write" }'), 200)
})

t.test('the anonymous token is not told that something was left out, by its name neither', async t => {
  const real = await agentWithHttp({ acl: { tokens: { initialManagement: root } } })
  t.teardown(() => real.close())
  const told = async (headers: Record<string, string>) => {
    const answer = await call(real.server.port, '/v1/catalog/services', { headers })
    return [answer.json, answer.headers['x-consul-results-filtered-by-acls']]
  }
  t.same(await told({}), [{}, undefined], 'not even the service of the servers is shown')
  t.same(await told({ 'X-Consul-Token': 'anonymous' }), [{}, undefined])
})
