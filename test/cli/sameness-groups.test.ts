// Commands that read or edit written entries show a sameness group as such, and keep it.
import t, { type Test } from 'tap'
import { silentLogger, startAgent } from '../../src/index.ts'
import { against } from './harness.ts'

const group = { Kind: 'sameness-group', Name: 'g', Members: [{ Peer: 'west' }, { Peer: 'north' }] }
const intentions = (...Sources: object[]) => ({ Kind: 'service-intentions', Name: 'api', Sources })

/** Resolves with a function that runs a command, and returns its exit code and all output. */
async function groupScene(t: Test) {
  const ports = { http: 0, dns: -1, grpc: -1, grpc_tls: -1 }
  const agent = await startAgent({ dev: true, env: {}, settings: { ports } }, { logger: silentLogger() })
  t.teardown(() => agent.close())
  const cli = async (words: string, stdin?: object) => {
    const { code, stdout, stderr } = await against(agent.httpUrl)(words.split(' '), JSON.stringify(stdin))
    return `${code} ${stdout}${stderr}`
  }
  const exports = { Kind: 'exported-services', Name: 'default', Services: [{ Name: 'api', Consumers: [{ SamenessGroup: 'g' }] }] }
  for (const entry of [group, exports, intentions({ Name: 'web', SamenessGroup: 'g', Action: 'allow' })])
    t.match(await cli('config write -', entry), /^0 /, `${entry.Kind} is written`)
  return cli
}

t.test("intention commands tell a group's caller from the local one", async t => {
  const cli = await groupScene(t)
  t.match(await cli('intention get web api'), /^1 .*not found/, 'the local web has no intention')
  t.match(await cli('intention get group:g/web api'), /^0 Source: +group:g\/web\n/)
  t.match(await cli('intention match api'), /^0 peer:north\/web => api \(allow\)\npeer:west\/web => api/, 'match lists what applies')
  t.match(await cli('intention create --deny web api'), /^0 .*does not apply to web in the other members of the sameness group g/s)
  await cli('intention delete web api')
  t.match(await cli('intention list'), /^0 ID.*\n +group:g\/web +allow +api +9\n/, "deleting the local caller keeps the group's")
  for (const verb of ['create', 'delete', 'check'])
    t.match(await cli(`intention ${verb} group:g/web api`), /^1 .*is a caller in a sameness group.*isthmus config write/s, verb)
})

t.test('services export keeps a group, and unexport does not pretend to remove a member', async t => {
  const cli = await groupScene(t)
  await cli('services export --name api --consumer-peers south,west')
  t.match(await cli('services unexport --name api --consumer-peers west'), /^1 .*would stay exported to the sameness group g/)
  t.match(await cli('services unexport --name api --consumer-peers south'), /^0 /, 'a peer outside the group is removed')
  t.match(await cli('services exported-services'), /api +north, west/, 'the members remain')
})

t.test("config write reports a group's source that a local one has replaced", async t => {
  const cli = await groupScene(t)
  t.match(await cli('config write -', intentions({ Name: 'web', Action: 'allow' })), /which removed: group:g\/web => api \(allow\)/)
})

t.test('whatif, intention test and audit know groups', async t => {
  const cli = await groupScene(t)
  const smaller = { ...group, Members: [{ Peer: 'west' }] }
  const preview = await cli('whatif -', smaller)
  t.match(preview, /web@north -> api/, 'the removed member loses the call')
  t.notMatch(preview, /@west ->/, 'the other member is unaffected')
  const cases = [{ source: 'web@north', destination: 'api', expect: 'allow' }]
  t.match(await cli('intention test -', { cases }), /^0 1 passed/)
  await cli('config write -', smaller)
  t.match(await cli('audit'), /sameness-group.* g\b/, 'the audit log has the group')
})
