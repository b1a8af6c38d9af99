/** Who gets a private key: only a holder of the service's own token a leaf's, and no caller a key of the CA. */
import t from 'tap'
import { formatKeys, readKeyFile } from '../../../../src/agent/state/store/cluster-key.ts'
import { agentWithHttp, type HttpTestAgent } from '../../../support/scenes/agent-parts.ts'
import { root, withTokens } from '../../../support/test-tokens.ts'
import { visibleCases } from './visible-cases.ts'

async function get(agent: HttpTestAgent, path: string, token: string): Promise<{ status: number; text: string }> {
  const answer = await fetch(agent.url + path, { headers: { 'X-Consul-Token': token } })
  return { status: answer.status, text: await answer.text() }
}

t.test('the key of a leaf is for holders of service:write, or for everybody without ACLs', async t => {
  const agent = await agentWithHttp()
  t.teardown(() => agent.close())
  const leaf = async (token: string) => {
    const { status, text } = await get(agent, '/v1/agent/connect/ca/leaf/web', token)
    return [status, text.includes('PRIVATE KEY')]
  }
  t.same(await leaf(''), [200, true])
  const tokens = withTokens(agent)
  await tokens.set('own', 'service "web" { policy = "write" }')
  await tokens.set('reads', 'service "web" { policy = "read" } operator = "write" node_prefix "" { policy = "write" }')
  await tokens.set('other', 'service "api" { policy = "write" }')
  t.same(await Promise.all(['own', 'reads', 'other', ''].map(leaf)), [
    [200, true],
    [403, false],
    [403, false],
    [403, false],
  ])
})

t.test('no answer contains a key of the CA or the cluster key', async t => {
  const agent = await agentWithHttp()
  t.teardown(() => agent.close())
  const tokens = withTokens(agent)
  await tokens.set('operator', 'operator = "read"')
  const { entries } = await agent.store.list('ca-key/')
  const secrets = [
    ...entries.map(({ value }) => Buffer.from(value).toString().split('\n')[1]!),
    formatKeys(readKeyFile(agent.parts.backup.key.file)!).split('\n')[1]!,
  ]
  t.equal(secrets.length, 2)
  const paths = visibleCases.filter(({ method = 'GET' }) => method === 'GET').map(({ route, path = route }) => path)
  t.ok(paths.includes('/v1/connect/ca/configuration') && paths.includes('/v1/snapshot/key'))
  for (const token of ['operator', root]) {
    for (const path of paths) {
      const { text } = await get(agent, path, token)
      if (secrets.some(secret => text.includes(secret))) t.fail(`${path} tells a key to ${token}`)
      if (text.includes('PRIVATE KEY') && !path.includes('/leaf/')) t.fail(`${path} shows a private key to ${token}`)
    }
  }
})
