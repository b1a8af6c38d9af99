// What `unshare`, `unimport` and `offboard` have closed, against the other writers of config entries.
import t, { type Test } from 'tap'
import { mayImport } from '../../../../src/mesh/authorization/imports.ts'
import { agentWithHttp } from '../../../support/scenes/agent-parts.ts'

async function scene(t: Test) {
  const agent = await agentWithHttp({ grpc: false })
  t.teardown(() => agent.close())
  const send = async (method: string, path: string, body?: object) => {
    const response = await fetch(`${agent.url}/v1/${path}`, { method, ...(body && { body: JSON.stringify(body) }) })
    if (!response.ok) throw new Error(`${response.status} ${await response.text()}`)
    return response
  }
  const read = async (path: string): Promise<any> => (await send('GET', path)).json()
  const noteOf = async (sent: Promise<Response>) => (await sent).headers.get('x-isthmus-note') ?? ''
  const write = (entry: object) => noteOf(send('PUT', 'config', entry))
  return {
    send,
    read,
    write,
    remove: (entry: string) => noteOf(send('DELETE', `config/${entry}`)),
    intentions: (Name: string, ...Sources: object[]) => write({ Kind: 'service-intentions', Name, Sources }),
    share: (service: string, caller: string) => send('PUT', 'isthmus/shares', { Services: [service], Callers: [caller] }),
    unshare: (body: object) => send('DELETE', 'isthmus/shares', body),
    /** The sources of a service, as `CALLER ACTION`. */
    sources: async (service: string) =>
      (await read('config/service-intentions'))
        .flatMap((entry: any) => (entry.Name === service ? entry.Sources : []))
        .map((each: any) => `${each.Name}@${each.Peer ?? each.SamenessGroup ?? ''} ${each.Action}`)
        .sort(),
    mayImport: async (caller: string, service: string, peer: string) => {
      const items = (list: any[] = []) => list.map(each => ({ peer: each.Peer, name: each.Name, callers: each.Callers }))
      const entries = (await read('config/imported-services')).map((each: any) => ({
        name: each.Name,
        services: items(each.Services),
        allPeers: items(each.AllPeers),
        exceptions: items(each.Exceptions),
      }))
      return mayImport(entries, caller, service, peer)
    },
  }
}

const allow = (Name: string, Peer = 'east') => ({ Name, Peer, Action: 'allow' })
const web = { Services: ['api'], Callers: ['web@east'] }

t.test('a write applies without the revoked caller, and names the command that lifts the revocation', async t => {
  const { intentions, unshare, sources } = await scene(t)
  await intentions('api', allow('web'))
  await unshare(web)
  const note = await intentions('api', allow('web'), allow('cron'))
  t.match(note, 'api for web@east was revoked, and stays closed; to lift that, first run: isthmus unshare api --with web@east --lift')
  t.same(await sources('api'), ['cron@east allow'])
  await unshare({ ...web, Lift: true })
  t.same(await sources('api'), ['cron@east allow'], 'lifting shares nothing')
  await intentions('api', allow('web'))
  t.same(await sources('api'), ['web@east allow'], 'afterwards, a write opens the caller')
})

t.test('a directory does not bring back the export of a revoked share', async t => {
  const { send, read, share, unshare } = await scene(t)
  await share('api', 'web@east')
  await unshare(web)
  const Services = ['api', 'db'].map(Name => ({ Name, Consumers: [{ Peer: 'east' }] }))
  const Entries = [
    { Kind: 'exported-services', Name: 'default', Services },
    { Kind: 'service-intentions', Name: 'api', Sources: [allow('web')] },
  ]
  await send('PUT', 'isthmus/config', { Entries })
  t.same((await read('config/exported-services/default')).Services, Services.slice(1), 'only the other service is exported')
})

t.test('a revoked wildcard covers the callers that it had admitted, until one is shared', async t => {
  const { intentions, share, unshare, sources } = await scene(t)
  await intentions('api', allow('*'), allow('named'))
  await unshare({ ...web, Callers: ['*@east'] })
  await share('api', 'shared@east')
  await intentions('api', allow('other', 'west'))
  await intentions('api', allow('*'), allow('named'), allow('shared'), allow('new'))
  t.same(await sources('api'), ['named@east allow', 'shared@east allow'])
})

t.test('writing saved exports does not export a revoked member of a service again', async t => {
  const { send, read, write, unshare } = await scene(t)
  await send('PUT', 'isthmus/shares', { ...web, Members: ['api-0'] })
  const saved = { Kind: 'exported-services', Name: 'default', Services: (await read('config/exported-services/default')).Services }
  await unshare({ Services: ['api-0'], Peers: ['east'] })
  t.match(await write(saved), /api-0 for \*@east was revoked/)
  t.match(await read('config/exported-services/default'), { Services: { length: 1, 0: { Name: 'api' } } })
})

t.test('a route to a shared service does not reopen a revoked name', async t => {
  const { write, share, unshare, sources } = await scene(t)
  for (const service of ['api', 'next']) await share(service, 'web@east')
  await unshare(web)
  await write({ Kind: 'service-resolver', Name: 'api', Redirect: { Service: 'next' } })
  t.same(await sources('api'), ['web@east deny'])
})

t.test('unshare revokes a peer that has a denial of its wildcard, and a caller that its group allows', async t => {
  const { write, intentions, unshare, sources } = await scene(t)
  await write({ Kind: 'sameness-group', Name: 'regions', Members: [{ Peer: 'east' }] })
  await intentions('api', { Name: 'web', SamenessGroup: 'regions', Action: 'allow' }, { Name: '*', Peer: 'east', Action: 'deny' })
  await unshare({ Services: ['api'], Peers: ['east'] })
  t.same(await sources('api'), ['*@east deny', 'web@east deny', 'web@regions allow'])
})

t.test('an offboarded peer gains no access when it is added to its sameness group again', async t => {
  const { send, write, intentions, sources } = await scene(t)
  const group = { Kind: 'sameness-group', Name: 'regions', Members: [{ Peer: 'east' }, { Peer: 'west' }] }
  await write(group)
  await intentions('api', { Name: 'web', SamenessGroup: 'regions', Action: 'allow' })
  await send('POST', 'isthmus/offboard', { Peer: 'east' })
  t.match(await write(group), /api for web@east was revoked/)
  t.same(await sources('api'), ['web@east deny', 'web@regions allow'])
})

t.test("the revocation of a local caller survives Consul's intention API, and can be lifted", async t => {
  const { send, write, intentions, unshare, sources } = await scene(t)
  const group = { Kind: 'sameness-group', Name: 'regions', Members: [{ Peer: 'east' }] }
  await write({ ...group, IncludeLocal: true })
  await intentions('api', { Name: 'web', SamenessGroup: 'regions', Action: 'deny' })
  await write(group)
  const exact = 'connect/intentions/exact?source=web&destination=api'
  await send('PUT', exact, { Action: 'allow' })
  const { headers } = await send('DELETE', exact)
  t.match(headers.get('x-isthmus-note'), 'isthmus unshare api --with default/web --lift')
  t.same(await sources('api'), ['web@ deny', 'web@regions deny'])
  await unshare({ ...web, Callers: ['default/web'], Lift: true })
  t.same(await sources('api'), ['web@regions deny'])
})

t.test('a withdrawn import stays closed under wildcards and after a deletion', async t => {
  const { send, write, remove, mayImport } = await scene(t)
  const entry = { Kind: 'imported-services', Name: 'west' }
  await send('PUT', 'isthmus/imports', { Services: ['db@west', 'api@west'], Callers: ['web'] })
  await send('DELETE', 'isthmus/imports', { Services: ['db@west'], Callers: ['web'] })
  const state = async () => [await mayImport('web', 'db', 'west'), await mayImport('web', 'api', 'west')]
  const all = [{ Name: '*', Callers: ['*'] }]
  t.match(await write({ ...entry, Services: all }), 'isthmus import db@west --for web')
  t.same(await state(), [false, true], 'after a wildcard for the peer')
  await remove('imported-services/west')
  t.same(await state(), [false, true], 'after the deletion of its entry')
  await write({ ...entry, Name: '*', AllPeers: all })
  await remove('imported-services/west')
  t.same(await state(), [false, true], 'under an import from all peers')
  await remove('imported-services/*')
  t.same(await state(), [false, true], 'after the deletion of the last entry')
  await send('PUT', 'isthmus/imports', { Services: ['db@west'], Callers: ['web'] })
  t.equal(await mayImport('web', 'db', 'west'), true, 'the advised command opens it')
})

t.test('a write that runs beside a revocation does not undo it', async t => {
  const { intentions, share, unshare, sources } = await scene(t)
  await share('api', 'web@east')
  await Promise.all([unshare(web), ...['a', 'b', 'c', 'd'].map(name => intentions('api', allow('web'), allow(name)))])
  t.notMatch((await sources('api')).join(), 'web@east allow')
})
