// The operations `import` and `unimport`, through the CLI and their routes. test/e2e/sharing/imports.test.ts has real calls.
import t, { type Test } from 'tap'
import { mayImport } from '../../../../src/mesh/authorization/imports.ts'
import { against } from '../../../cli/harness.ts'
import { agentWithHttp } from '../../../support/scenes/agent-parts.ts'

async function startAgent(t: Test) {
  const agent = await agentWithHttp()
  t.teardown(() => agent.close())
  const entries = () => agent.parts.tables.configEntries('imported-services').value
  return { entries, run: (line: string) => against(agent.url)(line.split(' ')) }
}

await t.test('a dry run returns its changes as lines and as fields, and stores nothing', async t => {
  const { run, entries } = await startAgent(t)
  const { Diff, Changes } = JSON.parse((await run('import api@west --for web --dry-run --format json')).stdout)
  t.equal(Diff[1], '+ imported-services/west: web may call api@west', 'the line')
  t.hasStrict(Changes[1], { Action: 'add', Kind: 'imported-services', Service: 'api', Peer: 'west', Caller: 'web' }, 'its fields')
  t.strictSame(entries(), [], 'nothing is stored')
})

await t.test('a request for several peers is refused as a whole', async t => {
  const { run, entries } = await startAgent(t)
  t.match(await run('import api@west api@east --host api.example.org'), { code: 1, stderr: /is listed for both/ }, 'one host for two peers')
  t.strictSame(entries(), [], 'nothing is imported')
  await run('import api@west api@east --for web')
  t.match(await run('unimport api@west apj@east'), { code: 1, stderr: /list no service apj/ }, 'a mistyped service')
  t.ok(mayImport(entries(), 'web', 'api', 'west'), 'nothing is withdrawn')
})
