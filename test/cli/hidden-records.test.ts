// An empty list of a cluster with ACLs says that its records may be hidden, and one that is really empty does not.
import t from 'tap'
import { agentWithHttp } from '../support/scenes/agent-parts.ts'
import { against } from './harness.ts'

const root = '5f3c7f1e-2f0b-4b58-9f4a-0b0e5f6d7a11'

void t.test('an empty list says that ACLs may hide its records, and how to give a token', async t => {
  const agent = await agentWithHttp({ grpc: false, defaultAction: 'deny', acl: { tokens: { initialManagement: root } } })
  t.teardown(() => agent.close())
  const run = against(agent.url)
  t.equal((await run(['intention', 'create', 'web', 'payments', `-token=${root}`])).code, 0)
  t.equal((await run(['acl', 'policy', 'create', '-name=keys', '-rules=key_prefix "" { policy = "read" }', `-token=${root}`])).code, 0)
  const made = await run(['acl', 'token', 'create', '-policy-name=keys', `-token=${root}`, '-format=json'])
  const { SecretID: weak } = JSON.parse(made.stdout) as { SecretID: string }
  const way = 'add --token-file FILE, or set CONSUL_HTTP_TOKEN_FILE.\n'
  const byDefault = /If no intention matches, no service may call another: the default is "deny"/
  for (const [flags, hint] of [
    [[], `ACLs are on and this command has no token, so records may be hidden from it: ${way}`],
    [[`-token=${weak}`], `ACLs hide records from the token of this command. To use another one, ${way}`],
  ] as const) {
    const list = async (...args: string[]) => run([...args, ...flags])
    t.same(await list('members', '-status=alive'), { code: 2, stdout: '', stderr: `No members match the given query.\n${hint}` })
    t.same(await list('catalog', 'nodes'), {
      code: 0,
      stdout: 'No nodes match the given query - try expanding your search.\n',
      stderr: hint,
    })
    const intentions = await list('intention', 'list')
    t.equal(intentions.stdout, 'No intentions are visible.\n')
    t.ok(intentions.stderr.startsWith(hint))
    t.match(intentions.stderr, byDefault)
  }
  t.match((await run(['kv', 'get', 'a'])).stderr, `To give a token, ${way}`)
  t.same(await run(['catalog', 'services', '-node=gone', `-token=${root}`]), {
    code: 0,
    stdout: 'No services match the given query - try expanding your search.\n',
    stderr: '',
  })
  t.same(await run(['members', '-status=left', `-token=${root}`]), { code: 2, stdout: '', stderr: 'No members match the given query.\n' })
})
