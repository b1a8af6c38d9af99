// What a token needs for `isthmus maint`, as docs/add-hosts.md#node-lifecycle says.
import t from 'tap'
import { agentWithHttp } from '../support/scenes/agent-parts.ts'
import { against } from './harness.ts'

const root = '5f3c7f1e-2f0b-4b58-9f4a-0b0e5f6d7a11'

void t.test('maintenance of a node needs agent:read and node:write, that of a service agent:read and service:write', async t => {
  const agent = await agentWithHttp({ grpc: false, acl: { tokens: { initialManagement: root } } })
  t.teardown(() => agent.close())
  const run = against(agent.url)
  t.equal((await run(['services', 'register', '-name=web', '-port=80', `-token=${root}`])).code, 0)
  const tokenWith = async (name: string, rules: string) => {
    t.equal((await run(['acl', 'policy', 'create', `-name=${name}`, `-rules=${rules}`, `-token=${root}`])).code, 0)
    const { stdout } = await run(['acl', 'token', 'create', `-policy-name=${name}`, `-token=${root}`, '-format=json'])
    return `-token=${(JSON.parse(stdout) as { SecretID: string }).SecretID}`
  }
  const read = 'agent "alpha" { policy = "read" }'
  const node = await tokenWith('node', `${read} node "alpha" { policy = "write" }`)
  const service = await tokenWith('service', `${read} service "web" { policy = "write" }`)
  const without = await tokenWith('without', 'node "alpha" { policy = "write" } service "web" { policy = "write" }')
  const maint = async (token: string, ...more: string[]) => (await run(['maint', '-enable', ...more, token])).code
  t.same(await maint(node), 0, 'node:write may put the node into maintenance')
  t.same(await maint(node, '-service=web'), 1, 'it may not put a service into maintenance')
  t.same(await maint(service), 1, 'service:write may not put the node into maintenance')
  t.same(await maint(service, '-service=web'), 0, 'it may put the service into maintenance')
  t.same(await maint(without), 1, 'node maintenance fails without agent:read')
  t.same(await maint(without, '-service=web'), 1, 'service maintenance fails without agent:read')
})
