/** DNS names of admin partitions, on a server and on a client agent. */
import { isDeepStrictEqual } from 'node:util'
import { decode } from 'dns-packet'
import t from 'tap'
import type { Agent } from '../../../src/index.ts'
import { eventually } from '../../support/until.ts'
import { askUdp, digQuery } from '../mesh/dns/client.ts'
import { api, enforced, partitionScene } from './partition-scene.ts'

/** Addresses or targets; the code of the reply if there is none. */
async function lookUp({ dnsPort }: Agent, name: string, type = 'A'): Promise<string> {
  const reply = decode((await askUdp(dnsPort!, digQuery(name.endsWith('.arpa') ? name : `${name}.consul`, type), 10_000))!)
  const found = (reply.answers ?? []).map(each => (each.type === 'SRV' ? each.data.target : 'data' in each && each.data))
  return found.length > 0 ? (found as string[]).sort().join(' ') : (reply as { rcode?: string }).rcode!
}

async function lookUpAll(agent: Agent, expected: Record<string, string>): Promise<Record<string, string>> {
  const asked = Object.keys(expected).map(async key => [key, await lookUp(agent, ...(key.split(' ') as [string]))] as const)
  return Object.fromEntries(await Promise.all(asked))
}

const becomes = (agent: Agent, expected: Record<string, string>) =>
  eventually(async () => isDeepStrictEqual(await lookUpAll(agent, expected), expected))

const register = (server: Agent, partition: string, Address: string, Service = 'web') =>
  api(server, `PUT /v1/catalog/register?partition=${partition}`, { Node: 'n1', Address, Service: { Service, Port: 80, Tags: ['v1'] } })

await t.test('without ACLs, every partition has names, and the names in answers resolve again', async t => {
  const { server, client, joinToken } = await partitionScene(t)
  for (const [i, partition] of ['default', 'a', 'b'].entries()) await register(server, partition, `10.0.${i}.1`)
  await api(server, 'POST /v1/query?partition=b', { Name: 'q', Service: { Service: 'web' } })
  const a = await client({ join_token: await joinToken('a') })
  const everywhere = {
    'web.service.default.ap': '10.0.0.1',
    'v1.web.service.default.ns.a.ap.dc1.dc': '10.0.1.1',
    'web.service.dc1.dc.b.ap': '10.0.2.1',
    'web.service.b.ap SRV': 'n1.node.b.ap.dc1.dc.consul',
    'n1.node.b.ap.dc1.dc': '10.0.2.1',
    'q.query.b.ap': '10.0.2.1',
    'q.query': 'NXDOMAIN',
    'v2.web.service.b.ap': 'NXDOMAIN',
    'web.service.b.ap.dc2.dc': 'NXDOMAIN',
    'web.service.c.ap': 'NXDOMAIN',
    'service.c.ap': 'NOERROR',
    'ap.dc1.dc': 'NOERROR',
  }
  const onServer = { ...everywhere, 'web.service': '10.0.0.1', 'web.service.default.ap SRV': 'n1.node.dc1.consul' }
  t.same(await lookUpAll(server, onServer), onServer)
  const onHost = {
    ...everywhere,
    'web.service': '10.0.1.1',
    'web.service SRV': 'n1.node.a.ap.dc1.dc.consul',
    'web.service.default.ap SRV': 'n1.node.default.ap.dc1.dc.consul',
    '1.1.0.10.in-addr.arpa PTR': 'n1.node.a.ap.dc1.dc.consul',
    'service NS': 'srv.node.default.ap.dc1.dc.consul',
  }
  t.same(await lookUpAll(a, onHost), onHost)

  await api(server, 'PUT /v1/partition', { Name: 'c' })
  await register(server, 'c', '10.0.3.1')
  await api(server, 'DELETE /v1/partition/b?force')
  for (const agent of [server, a]) await becomes(agent, { 'web.service.c.ap': '10.0.3.1', 'web.service.dc1.dc.b.ap': 'NXDOMAIN' })
})

await t.test('with ACLs, another partition shows its exports, and what the token may read there', async t => {
  const { server, client, joinToken, aclToken } = await partitionScene(t, enforced)
  for (const service of ['web', 'secret']) await register(server, 'b', '10.0.2.1', service)
  const readAll = 'service_prefix "" { policy = "read" }\nnode_prefix "" { policy = "read" }'
  const ofB = await aclToken('b', readAll)
  await api(server, 'POST /v1/query?partition=b', { Name: 'q', Token: ofB, Service: { Service: 'secret' } })
  const a = await client({ join_token: await joinToken('a'), acl: { tokens: { default: await aclToken('a', readAll) } } })
  const hidden = {
    'secret.service.b.ap': 'NXDOMAIN',
    'n1.node.b.ap': 'NXDOMAIN',
    'q.query.b.ap': 'NXDOMAIN',
    'web.service.c.ap': 'NXDOMAIN',
  }
  const before = { ...hidden, 'web.service.b.ap': 'NXDOMAIN' }
  t.same(await lookUpAll(a, before), before)

  const exported = (Partition: string) =>
    api(server, 'PUT /v1/config?partition=b', {
      Kind: 'exported-services',
      Name: 'b',
      Services: [{ Name: 'web', Consumers: [{ Partition }] }],
    })
  await exported('a')
  await becomes(a, { ...hidden, 'web.service.b.ap': '10.0.2.1', 'web.service.b.ap SRV': '0a000201.addr.dc1.consul' })
  await register(server, 'b', '10.0.2.2')
  await becomes(a, { 'web.service.b.ap': '10.0.2.2' })
  await exported('default')
  await becomes(a, before)
  // The anonymous token may read no imported service.
  t.same(await lookUpAll(server, before), before)

  const policy = await api<{ ID: string }>(server, 'PUT /v1/acl/policy', { Name: 'dns', Rules: readAll })
  const { SecretID } = await api<{ SecretID: string }>(server, 'PUT /v1/acl/token', { Policies: [{ ID: policy.ID }] })
  for (const agent of [server, a]) await api(agent, 'PUT /v1/agent/token/default', { Token: SecretID })
  await becomes(server, { ...hidden, 'web.service.b.ap': '10.0.2.2' })
  await becomes(a, before)
  await api(server, `PUT /v1/acl/policy/${policy.ID}`, { Name: 'dns', Rules: `${readAll}\npartition "b" {\n${readAll}\n}` })
  for (const agent of [server, a])
    await becomes(agent, { 'secret.service.b.ap': '10.0.2.2', 'n1.node.b.ap': '10.0.2.2', 'q.query.b.ap': '10.0.2.2' })
})
