/** The token of a prepared query is shown to callers who may read the secrets of all tokens, and to no others. */
import t from 'tap'
import { agentWithHttp } from '../../../support/scenes/agent-parts.ts'
import { call } from '../../../support/processes.ts'

const [root, writer] = ['1', '2'].map(each => `${each}1111111-2222-3333-4444-555555555555`) as [string, string]

t.test('a management token reads a query with its token and writes it back', async t => {
  const agent = await agentWithHttp({ grpc: false, acl: { tokens: { initialManagement: root } } })
  t.teardown(() => agent.close())
  const ask = (token: string, method: string, path: string, body?: unknown) =>
    call(agent.server.port, `/v1/${path}`, { method, body, headers: { 'X-Consul-Token': token } })
  await ask(root, 'PUT', 'acl/policy', { Name: 'queries', Rules: 'query_prefix "" { policy = "write" } acl = "read"' })
  await ask(root, 'PUT', 'acl/token', { SecretID: writer, Policies: [{ Name: 'queries' }] })
  const { ID } = (await ask(root, 'POST', 'query', { Name: 'q', Token: root, Service: { Service: 'db' } })).json as { ID: string }
  const shownTo = async (token: string) => {
    const answers = await Promise.all(['query', `query/${ID}`, 'query/q/explain'].map(path => ask(token, 'GET', path)))
    return [...new Set(answers.map(({ text }) => JSON.parse(/"Token": ?(".*?")/.exec(text)![1]!) as string))]
  }
  t.same(await shownTo(root), [root], 'a management token sees the token of the query')
  t.same(await shownTo(writer), ['<hidden>'], 'another token sees it hidden')
  const [query] = (await ask(root, 'GET', `query/${ID}`)).json as object[]
  t.equal((await ask(root, 'PUT', `query/${ID}`, query)).status, 200)

  await agent.parts.acl.setMode('report')
  t.same([await shownTo(root), await shownTo(writer), await shownTo('')], [[root], ['<hidden>'], ['<hidden>']], 'in the mode report')
  await agent.parts.acl.setMode('off')
  t.same(await shownTo(''), ['<hidden>'], 'while ACLs are off')
})
