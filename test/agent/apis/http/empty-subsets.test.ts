// Writing a route to a target without an instance is allowed, and says so.
import t from 'tap'
import type { WriteAllResult } from '../../../../src/wire/api/config.ts'
import type { WhatIfAnswer } from '../../../../src/wire/views/ui-views.ts'
import { agentWithHttp } from '../../../support/scenes/agent-parts.ts'
import { call } from '../../../support/processes.ts'

const note = 'calls to api are sent to api (v2), which has no instance in the mesh'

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
  t.same(await resolver('v2'), note, 'a resolver that uses the empty subset gets a note')
  t.same(await resolver('v1'), undefined, 'a resolver that uses a subset with an instance gets none')
  t.same(await splitter(0), undefined, 'a split of weight 0 to the empty subset gets none')
  t.same(await splitter(10), `${note}; they go to api (v1) instead`, 'a split that sends calls to the empty subset gets a note')
})

t.test('whatif and the dry run warn of each target without an instance that a change sends calls to', async t => {
  const agent = await agentWithHttp({})
  t.teardown(() => agent.close())
  const send = (method: string, path: string, body: object) => call(agent.server.port, path, { method, body })
  await send('PUT', '/v1/agent/service/register', { Name: 'api', Port: 9, Connect: { SidecarService: {} } })
  const http = { Kind: 'proxy-defaults', Name: 'global', Config: { protocol: 'http' } }
  await send('PUT', '/v1/config', http)
  const empty = (notes: string[]) => notes.filter(each => each.includes('no instance'))
  const whatIf = async (body: object) => empty(((await send('POST', '/v1/isthmus/whatif', body)).json as WhatIfAnswer).Notes)
  const expect = async (Entries: object[], notes: string[], message: string) => {
    const result = (await send('PUT', '/v1/isthmus/config', { Entries, DryRun: true })).json as WriteAllResult
    t.strictSame(empty([...result.Warnings, ...result.Entries.flatMap(each => each.Warnings)]), notes, `the dry run: ${message}`)
    t.strictSame(await whatIf({ Write: Entries }), notes, `whatif: ${message}`)
  }
  const resolver = { Kind: 'service-resolver', Name: 'api', Subsets: { v2: { Filter: 'Service.Meta.version == v2' } }, DefaultSubset: 'v2' }
  const router = { Kind: 'service-router', Name: 'api', Routes: [{ Destination: { Service: 'next' } }] }
  const toApi = { Kind: 'service-resolver', Name: 'next', Failover: { '*': { Service: 'api' } } }
  const ofNext = (name: string) => `calls to ${name} are sent to next, which has no instance in the mesh`
  await expect([resolver], [note], 'a default subset')
  await expect([resolver, http], [note], 'in a batch too')
  await expect([router], [ofNext('api')], 'a route to a service that does not run')
  await expect([router, toApi], [], 'not if another entry of the change gives it a failover')
  await send('PUT', '/v1/isthmus/config', { Entries: [router, toApi] })
  t.strictSame(await whatIf({ Delete: [{ Kind: toApi.Kind, Name: 'next' }] }), [ofNext('api'), ofNext('next')], 'a deletion')
  await send('DELETE', '/v1/config/service-resolver/next', {})
  await expect([router, { ...http, Meta: { a: 'b' } }], [], 'not of the calls that go there already')
})
