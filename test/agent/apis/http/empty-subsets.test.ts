// Writing a route to a subset without an instance is allowed, and says so.
import t from 'tap'
import { agentWithHttp } from '../../../support/scenes/agent-parts.ts'
import { call } from '../../../support/processes.ts'

t.test('a note names each subset that gets calls and has no instance', async t => {
  const agent = await agentWithHttp({})
  t.teardown(() => agent.close())
  const put = (path: string, body: object) => call(agent.server.port, path, { method: 'PUT', body })
  const noteOf = async (entry: object) => (await put('/v1/config', { Name: 'api', ...entry })).headers['x-isthmus-note']
  const Subsets = { v1: { Filter: 'Service.Meta.version == v1' }, v2: { Filter: 'Service.Meta.version == v2' } }
  const resolver = (DefaultSubset: string) => noteOf({ Kind: 'service-resolver', Subsets, DefaultSubset })
  const splitter = (share: number) =>
    noteOf({
      Kind: 'service-splitter',
      Splits: [
        { Weight: 100 - share, ServiceSubset: 'v1' },
        { Weight: share, ServiceSubset: 'v2' },
      ],
    })
  await noteOf({ Kind: 'service-defaults', Protocol: 'http' })
  t.equal(await resolver('v2'), undefined, 'before the first instance')
  await put('/v1/agent/service/register', { Name: 'api', Port: 9, Meta: { version: 'v1' }, Connect: { SidecarService: {} } })
  const note = 'calls to the subset v2 of api fail: no sidecar of api matches its Filter'
  t.same(await resolver('v2'), note, 'a resolver that uses the empty subset gets a note')
  t.same(await resolver('v1'), undefined, 'a resolver that uses a subset with an instance gets none')
  t.same(await splitter(0), undefined, 'a split of weight 0 to the empty subset gets none')
  t.same(await splitter(10), note, 'a split that sends calls to the empty subset gets a note')
})

t.test('whatif gives the warnings of a write, except those that another entry of the change may resolve', async t => {
  const agent = await agentWithHttp({})
  t.teardown(() => agent.close())
  const service = { Name: 'api', Port: 9, Connect: { SidecarService: {} } }
  await call(agent.server.port, '/v1/agent/service/register', { method: 'PUT', body: service })
  const notesOf = async (...Write: object[]) =>
    ((await call(agent.server.port, '/v1/isthmus/whatif', { method: 'POST', body: { Write } })).json as { Notes: string[] }).Notes
  const resolver = { Kind: 'service-resolver', Name: 'api', Subsets: { v2: { Filter: 'Service.Meta.version == v2' } }, DefaultSubset: 'v2' }
  const note = 'calls to the subset v2 of api fail: no sidecar of api matches its Filter'
  t.ok((await notesOf(resolver)).includes(note), 'a single entry gets the warning')
  t.notOk((await notesOf(resolver, { Kind: 'service-defaults', Name: 'api' })).includes(note), 'a batch does not')
})
