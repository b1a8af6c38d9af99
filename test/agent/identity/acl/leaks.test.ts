// What tokens must not be shown, by the ways in which access control has leaked elsewhere.
import t from 'tap'
import { AclTables } from '../../../../src/agent/identity/acl/acl-tables.ts'
import { Topics } from '../../../../src/agent/state/catalog/tables/topics.ts'
import { agentWithHttp } from '../../../support/scenes/agent-parts.ts'
import { call } from '../../../support/processes.ts'
import { root, withTokens } from '../../../support/test-tokens.ts'

const agent = await agentWithHttp()
t.teardown(() => agent.close())
const tokens = withTokens(agent)
const get = async (path: string, token: string) => call(agent.server.port, path, { headers: { 'X-Consul-Token': token } })
const { catalog, tables } = agent.parts
for (const name of ['web', 'db'])
  await catalog.register({ node: 'n1', address: '10.0.0.1', service: { id: name, service: name, port: 80 } })

t.test('imported services of peers are filtered like those of the cluster', async t => {
  const imported = {
    node: { ...tables.node('n1').value!, peerName: 'east' },
    service: { ...tables.serviceOf('n1', 'web')!, id: 'billing', service: 'billing', peerName: 'east' },
    checks: [],
  }
  await catalog.replaceImported('east', 'billing', [imported], Date.now())
  await tokens.set('some', 'service "billing" { policy = "read" } service "web" { policy = "read" } node_prefix "" { policy = "read" }')
  await tokens.set('all', 'service_prefix "" { policy = "read" } node_prefix "" { policy = "read" }')
  const paths = ['/v1/health/service/billing?peer=east', '/v1/health/connect/billing?peer=east', '/v1/catalog/nodes?peer=east']
  for (const path of [...paths, '/v1/internal/ui/nodes?peer=east', '/v1/internal/ui/services?peer=east']) {
    t.notMatch((await get(path, 'some')).text, 'billing', path)
    t.notMatch((await get(path, 'some')).text, '"n1"', path)
  }
  t.match((await get(paths[0]!, 'all')).json, [{ Service: { ID: 'billing' } }])
})

t.test('no permission but acl:write, on a snapshot, leads to a key of the CA', async t => {
  await tokens.set('operator-read', 'operator = "read"')
  await tokens.set('operator-write', 'operator = "write"')
  t.equal((await get('/v1/connect/ca/configuration', 'operator-read')).status, 403)
  t.equal((await get('/v1/snapshot', 'operator-write')).status, 403)
  for (const token of ['operator-read', 'operator-write', root]) {
    for (const path of ['/v1/connect/ca/configuration', '/v1/connect/ca/roots', '/v1/agent/self', '/v1/operator/usage']) {
      t.notMatch((await get(path, token)).text, /PRIVATE KEY/, `${path} as ${token}`)
    }
  }
})

t.test('what one token was shown is not shown to another, cached or not', async t => {
  await tokens.set('of-web', 'service "web" { policy = "read" } node_prefix "" { policy = "read" }')
  await tokens.set('of-db', 'service "db" { policy = "read" } node_prefix "" { policy = "read" }')
  const seen = async (token: string, service: string, query: string) => {
    const answers = [`/v1/health/service/${service}`, `/v1/catalog/service/${service}`].map(path => get(path + query, token))
    return (await Promise.all(answers)).map(each => (each.json as unknown[]).length)
  }
  for (let round = 0; round < 3; round += 1) {
    for (const query of ['', '?cached', '?stale', '?index=1&wait=1ms']) {
      for (const service of ['web', 'db']) {
        const all = await Promise.all(['of-web', 'of-db', root, ''].map(token => seen(token, service, query)))
        const own = service === 'web' ? [1, 0] : [0, 1]
        t.same(
          all,
          [...own, 1, 0].map(count => [count, count]),
          `${service}${query}`,
        )
      }
    }
  }
})

t.test('how long a wrong token takes says nothing of how much of it is right', t => {
  const records = new AclTables(new Topics())
  const table = records.all().find(each => each.prefix === 'acl/token/')!
  const secretId = 'a1b2c3d4-1111-2222-3333-444455556666'
  table.apply({ path: ['t'], value: { accessorId: 't', secretId }, createIndex: 1, modifyIndex: 1 })
  t.equal(records.token(secretId)?.accessorId, 't')
  const near = Array.from({ length: 1000 }, (_, i) => secretId.slice(0, -3) + String(i).padStart(3, '0')).filter(each => each !== secretId)
  const far = near.map(each => each.split('').reverse().join(''))
  const time = (guesses: readonly string[]) => {
    const began = process.hrtime.bigint()
    for (const each of guesses) if (records.token(each)) throw new Error('a guess is no token')
    return Number(process.hrtime.bigint() - began)
  }
  const rounds = Array.from({ length: 300 }, (_, i) => (i % 2 === 0 ? [time(near), time(far)] : [time(far), time(near)].reverse()))
  // Other load disturbs both halves of a round alike, so it does not move the median.
  const ratio = rounds.map(([a, b]) => a! / b!).sort((a, b) => a - b)[150]!
  t.ok(Math.abs(ratio - 1) < 0.1, `near guesses take ${ratio} times as long as far ones`)
  t.end()
})
