// Requests that carry the result of their dry run, as the forms of the web UI send them.
import t, { type Test } from 'tap'
import type { ShareResult } from '../../../../src/wire/sharing/shares.ts'
import { agentWithHttp } from '../../../support/scenes/agent-parts.ts'

async function scene(t: Test, path: string, grpc = false) {
  const agent = await agentWithHttp({ grpc })
  t.teardown(() => agent.close())
  const send = async (method: string, body: object) => {
    const response = await fetch(`${agent.url}/v1/isthmus/${path}`, { method, body: JSON.stringify(body) })
    if (!response.ok) throw new Error(`${response.status} ${await response.text()}`)
    return (await response.json()) as ShareResult
  }
  const preview = async (body: object, method = 'PUT') => {
    const { Changes, Diff, ExpiresAt, Peerings } = await send(method, { ...body, DryRun: true })
    return { Changes: Changes.map(({ Kind }, at) => ({ Kind, Line: Diff[at] })), ExpiresAt, Peerings }
  }
  return { send, preview, url: agent.url }
}

const refusal = /^409 Nothing was saved/
const share = { Services: ['api'], Callers: ['web@east'] }

t.test('a share is not saved after its caller was revoked, even if its export stays', async t => {
  const { send, preview } = await scene(t, 'shares')
  await send('PUT', { ...share, Callers: ['web@east', 'cron@east'] })
  const edit = { ...share, Limits: { RequestsPerSecond: 5 } }
  const Previewed = await preview(edit)
  await send('DELETE', share)
  await t.rejects(send('PUT', { ...edit, Previewed }), { message: refusal })
})

t.test('a share is not saved after its partner was offboarded', async t => {
  const { send, preview, url } = await scene(t, 'shares', true)
  const post = (path: string, body: object) => fetch(url + path, { method: 'POST', body: JSON.stringify(body) })
  await post('/v1/peering/token', { PeerName: 'east' })
  const Previewed = await preview(share)
  await post('/v1/isthmus/offboard', { Peer: 'east' })
  await t.rejects(send('PUT', { ...share, Previewed }), { message: /^409 .*removed or replaced/ })
})

t.test('a share is saved with its previewed expiry, whatever has changed for other callers', async t => {
  const { send, preview } = await scene(t, 'shares')
  await send('PUT', share)
  const Previewed = await preview({ ...share, TTL: '1h' })
  await send('PUT', { ...share, Callers: ['cron@east'] })
  // The longer TTL stands for the time that has passed since the preview.
  t.equal((await send('PUT', { ...share, TTL: '2h', Previewed })).ExpiresAt, Previewed.ExpiresAt)
})

t.test('an import is not saved if it would also undo a withdrawal', async t => {
  const { send, preview } = await scene(t, 'imports')
  const imported = { Services: ['db@west'], Callers: ['web'] }
  await send('PUT', imported)
  const edit = { ...imported, Hosts: ['db.west.example'] }
  const Previewed = await preview(edit)
  await send('DELETE', imported)
  await t.rejects(send('PUT', { ...edit, Previewed }), { message: refusal })
})

for (const [path, service, first, second] of [
  ['shares', 'api', 'web@east', 'cron@east'],
  ['imports', 'db@west', 'web', 'cron'],
] as const)
  t.test(`a removal of ${path} makes only the changes that its preview showed`, async t => {
    const { send, preview } = await scene(t, path)
    const all = { Services: [service] }
    await send('PUT', { ...all, Callers: [first] })
    const outdated = await preview(all, 'DELETE')
    await send('PUT', { ...all, Callers: [second] })
    const Previewed = await preview(all, 'DELETE')
    await t.rejects(send('DELETE', { ...all, Previewed: outdated }), { message: /^409 Nothing was removed/ })
    const { Diff } = await send('DELETE', { ...all, Previewed })
    t.same(
      Diff,
      Previewed.Changes.map(each => each.Line),
      'the refused removal has changed nothing',
    )
  })
