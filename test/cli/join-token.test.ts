/** `isthmus join-token` against an agent: what it prints, and that the secret is shown once. */
import t from 'tap'
import { join } from '../../src/agent/client/link/joining.ts'
import { systemClock } from '../../src/lib/clock.ts'
import { createKey } from '../../src/lib/tls/signing-request.ts'
import { decodeJoinToken } from '../../src/wire/cluster/join-token.ts'
import { agentWithHttp } from '../support/scenes/agent-parts.ts'
import { against } from './harness.ts'

t.test('a join token is created, listed and revoked', async t => {
  const agent = await agentWithHttp({ grpc: false })
  t.teardown(() => agent.close())
  const isthmus = against(agent.url)
  t.equal((await isthmus(['join-token', 'list'])).stdout, 'There are no join tokens.\n')
  const { stdout, stderr } = await isthmus(['join-token', 'create', '--uses', '5', '--ttl', '90m', '--node', 'web-1'])
  t.match(stderr, /^Note: the join token names only 127\.0\.0\.1:\d+, which other hosts cannot reach; .* --bind /)
  const { secret, addresses, datacenter, trustDomain } = decodeJoinToken(stdout)
  t.same(datacenter, 'dc1', 'the token names the datacenter')
  t.same(trustDomain, agent.parts.ca.trustDomain, 'it names the trust domain')
  t.match(addresses, [/^127\.0\.0\.1:\d+$/])
  const [id = '', own = ''] = secret.split('.')
  const list = await isthmus(['join-token', 'list'])
  t.match(list.stdout, new RegExp(`^ID +Used +Node +Expires\\n${id} +0 of 5 +web-1 +\\d{4}-\\S+Z\\n$`))
  const rows = JSON.parse((await isthmus(['join-token', 'list', '--format', 'json'])).stdout) as {
    CreateTime: string
    ExpirationTime: string
  }[]
  t.equal(Date.parse(rows[0]!.ExpirationTime) - Date.parse(rows[0]!.CreateTime), 90 * 60_000)
  t.notOk(JSON.stringify(rows).includes(own))
  t.same(await isthmus(['join-token', 'revoke', id]), { code: 0, stdout: `Revoked the join token ${id}\n`, stderr: '' })
  t.match(await isthmus(['join-token', 'revoke', id]), { code: 1, stderr: /there is no join token/ })
})

t.test('an agent whose token names only a closed port on loopback says what to do', async t => {
  const agent = await agentWithHttp({ grpc: false })
  const { stdout: token } = await against(agent.url)(['join-token', 'create'])
  await agent.close()
  const applicant = { node: 'web-1', datacenter: undefined, nodeId: '', domain: 'consul' }
  const joinConfig = { addresses: [], caFiles: [], token }
  await t.rejects(join(applicant, { joinConfig, former: undefined, key: await createKey(), clock: systemClock }), {
    message: /ECONNREFUSED.*; the join token names only 127\.0\.0\.1:\d+, which other hosts cannot reach/,
  })
})

t.test('a token that could not be used is not made', async t => {
  const agent = await agentWithHttp({ grpc: false })
  t.teardown(() => agent.close())
  const create = async (...flags: string[]) => (await against(agent.url)(['join-token', 'create', ...flags])).stderr
  t.match(await create('--uses', '0'), /a join token has between 1 and 1000000 uses, not 0/)
  t.match(await create('--ttl', '1ms'), /the TTL of a join token must be between 1s and 8760h0m0s, not 1ms/)
  const closed = await agentWithHttp({ grpc: false, config: { ports: { server: -1, grpc_tls: -1 } } })
  t.teardown(() => closed.close())
  t.match((await against(closed.url)(['join-token', 'create'])).stderr, /ports.server is negative; set it to a port, such as 8300/)
})
