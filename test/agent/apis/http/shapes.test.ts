/**
 * What is written, and how it is read back: pairs recorded from a real Consul for every kind of config entry and for registrations. A
 * client that was made for Consul reads members by their type, so that `null`, `[]`, `0` and a missing one are not the same.
 */
import { readFileSync } from 'node:fs'
import t from 'tap'
import { agentWithHttp } from '../../../support/scenes/agent-parts.ts'
import { ask } from '../../../support/golden-http.ts'

interface Pair {
  put: string
  /** Of all services while it is written. */
  protocol?: string
  given: Record<string, unknown>
  get: string
  expect: unknown
}

const { pairs } = JSON.parse(readFileSync('test/golden/shapes/pairs.json', 'utf8')) as { pairs: Pair[] }
/** Indexes and hashes are of one cluster; no API gateway serves anything here, so that routes have no conditions. */
const ofOneCluster = new Set(['Hash', 'ContentHash', 'CreateIndex', 'ModifyIndex', 'Conditions', 'consul-virtual'])

const agent = await agentWithHttp({ grpc: false })
t.teardown(() => agent.close())

for (const { put, protocol, given, get, expect } of pairs) {
  t.test(`${put} ${JSON.stringify(given).slice(0, 160)}`, async t => {
    if (protocol !== undefined) {
      await ask(agent.url, 'PUT', '/v1/config', {}, JSON.stringify({ Kind: 'proxy-defaults', Name: 'global', Config: { protocol } }))
    }
    // Unlike Consul, isthmus accepts a provider without audiences only on request.
    if (given['Kind'] === 'jwt-provider' && !given['Audiences'])
      for (const each of [given, expect as typeof given]) each['Meta'] = { ...(each['Meta'] as object), 'isthmus-any-audience': 'true' }
    const written = await ask(agent.url, 'PUT', put, {}, JSON.stringify(given))
    t.equal(written.status, 200, String(written.body))
    const read = await ask(agent.url, 'GET', get)
    t.same(
      JSON.parse(String(read.body), (name, value: unknown) => (ofOneCluster.has(name) ? undefined : value)),
      expect,
    )
    if (put === '/v1/config') await ask(agent.url, 'DELETE', get)
  })
}

t.test('a node is found by the beginning of its id, with its services', async t => {
  const ID = '7f3d1c52-0000-4000-8000-000000000001'
  await ask(
    agent.url,
    'PUT',
    '/v1/catalog/register',
    {},
    JSON.stringify({ ID, Node: 'n7', Address: '10.0.0.7', Service: { Service: 'seven' } }),
  )
  const found = JSON.parse(String((await ask(agent.url, 'GET', '/v1/catalog/node-services/7f3d1c52')).body)) as {
    Services: { ID: string }[]
  }
  t.same(
    found.Services.map(each => each.ID),
    ['seven'],
  )
})

t.end()
