// What `unshare`, `unimport` and `offboard` have closed, against the other writers of config entries, through the HTTP API.
import t, { type Test } from 'tap'
import { sharingView } from '../../../../src/agent/mesh/sharing/sharing-view.ts'
import { storedImports } from '../../../../src/agent/state/catalog/tables/stored-imports.ts'
import { mayImport } from '../../../../src/mesh/authorization/imports.ts'
import { agentWithHttp } from '../../../support/scenes/agent-parts.ts'

async function scene(t: Test) {
  const agent = await agentWithHttp({ grpc: false })
  t.teardown(() => agent.close())
  const { tables } = agent.parts
  const send = async (method: string, path: string, body?: object) => {
    const headers = { 'X-Isthmus-Claimed-User': 'alice' }
    const response = await fetch(`${agent.url}/v1/${path}`, { method, headers, ...(body && { body: JSON.stringify(body) }) })
    if (!response.ok) throw new Error(`${response.status} ${await response.text()}`)
    return response
  }
  const call = async (method: string, path: string, body?: object): Promise<any> => (await send(method, path, body)).json()
  const noteOf = async (sent: Promise<Response>) => (await sent).headers.get('x-isthmus-note') ?? ''
  const write = (entry: object) => noteOf(send('PUT', 'config', entry))
  const view = () => sharingView({ tables, datacenter: 'dc1' })
  return {
    send,
    call,
    write,
    read: (path: string) => call('GET', path),
    remove: (entry: string) => noteOf(send('DELETE', `config/${entry}`)),
    intentions: (Name: string, ...Sources: object[]) => write({ Kind: 'service-intentions', Name, Sources }),
    share: (service: string, caller: string, terms = {}) =>
      call('PUT', 'isthmus/shares', { Services: [service], Callers: [caller], ...terms }),
    unshare: (body: object) => call('DELETE', 'isthmus/shares', body),
    /** Returns those of the callers of east that may call the service. */
    open: (service: string, ...callers: string[]) => callers.filter(name => view().access.of({ name, peer: 'east' }, service).isOpen),
    isExported: (service: string) => view().isExported(service, 'east'),
    mayImport: (caller: string, service: string, peer: string) => mayImport(storedImports(tables), caller, service, peer),
  }
}

const allow = (Name: string, Peer = 'east') => ({ Name, Peer, Action: 'allow' })
const web = { Services: ['api'], Callers: ['web@east'] }
const http = { Kind: 'proxy-defaults', Name: 'global', Config: { protocol: 'http' } }

t.test('a write is stored as written, and the revoked caller stays closed until a lift', async t => {
  const { intentions, unshare, open, read } = await scene(t)
  await intentions('api', allow('web'))
  await unshare(web)
  const note = 'api for web@east was revoked, and stays closed; to lift that, run: isthmus unshare api --with web@east --lift'
  t.match(await intentions('api', allow('web'), allow('cron')), note)
  t.match(await intentions('api', allow('web'), allow('cron')), note, 'an unchanged write says so too')
  t.match((await read('config/service-intentions/api')).Sources, { length: 2, 0: allow('web') }, 'the entry is as written')
  t.same(open('api', 'web', 'cron'), ['cron'])
  t.match((await read('connect/intentions/match?by=destination&name=api')).api, [
    { SourceName: 'cron' },
    { SourceName: 'web', Action: 'deny' },
  ])
  await unshare({ ...web, Lift: true })
  t.same(open('api', 'web'), ['web'], 'the lift lets the entry decide')
})

t.test('a lift lists what it opens, also in a dry run, and is audited', async t => {
  const { call, share, unshare, open, read, write } = await scene(t)
  await share('api', '*@east')
  await unshare(web)
  await write({ Kind: 'exported-services', Name: 'default', Services: [{ Name: 'api', Consumers: [{ Peer: 'east' }] }] })
  for (const DryRun of [true, false]) {
    t.same(open('api', 'web'), [], 'it is closed before')
    const expected = { Diff: ['- revocation/api: api for web@east'], Access: { Allowed: [{ Text: /^web@east may call api/ }] } }
    t.match(await call('DELETE', 'isthmus/shares', { ...web, Lift: true, DryRun }), expected)
  }
  const records = (await read('isthmus/audit?kind=revocation')).map((each: any) => `${each.Operation} ${each.Action} ${each.Name}`)
  t.same(records.sort(), ['unshare create share api@east', 'unshare lift delete share api@east'])
})

t.test('the revocations are listed with who and when', async t => {
  const { share, unshare, read } = await scene(t)
  await share('api', '*@east')
  await unshare(web)
  const row = { Kind: 'share', Service: 'api', Peer: 'east', Caller: 'web', By: 'alice', At: /^20\d\d-/ }
  t.match(await read('isthmus/revocations'), { length: 1, 0: row })
  t.match(await read('isthmus/shares'), [
    { Caller: '*', State: 'active' },
    { Caller: 'web', State: 'denied', IsRevoked: true },
  ])
  t.match((await read('config/service-intentions/api')).Sources, { length: 1 }, 'no denial is stored')
})

t.test('a service without an entry gets none by a revocation', async t => {
  const { intentions, unshare, open, read } = await scene(t)
  await intentions('*', allow('web'))
  await unshare(web)
  t.same([open('api', 'web'), open('db', 'web')], [[], ['web']])
  await t.rejects(read('config/service-intentions/api'), /^404/)
  t.match(await read('config/service-intentions'), { length: 1 })
})

t.test("revoking the share of the service `*` leaves a caller the services' own shares, and no more", async t => {
  const { intentions, write, remove, unshare, open } = await scene(t)
  await intentions('*', allow('web'))
  await intentions('db', allow('*'))
  await write({ Kind: 'service-resolver', Name: 'api', Redirect: { Service: 'db' } })
  await unshare({ ...web, Services: ['*'] })
  await remove('service-resolver/api')
  await intentions('*', allow('web'))
  t.same([open('db', 'web'), open('api', 'web')], [['web'], []])
})

t.test('a share lifts only the revocation that it names', async t => {
  const { share, unshare, open } = await scene(t)
  for (const caller of ['web', 'job', 'cron']) await share('api', `${caller}@east`)
  await unshare({ Callers: ['web@east'] })
  await unshare({ ...web, Callers: ['job@east'] })
  await unshare({ Services: ['api'], Peers: ['east'] })
  const { Diff, Warnings } = await share('api', '*@east')
  t.same(open('api', 'web', 'job', 'cron'), ['cron'], 'the overlapping and the narrower one stay')
  t.match(Diff.join('\n'), '- revocation/api: api for cron@east')
  t.match(Warnings.join('\n'), /api for web@east was revoked, and stays closed/)
  await share('api', 'web@east')
  await share('db', '*@east')
  t.same([open('api', 'web'), open('db', 'web')], [['web'], []], 'a wider one stays for the other services')
})

t.test('a new revocation overrides an earlier lift, even one that has opened nothing', async t => {
  const { intentions, share, unshare, open } = await scene(t)
  await share('api', '*@east')
  await unshare({ Peers: ['east'] })
  await unshare({ ...web, Lift: true })
  await unshare({ Services: ['api'], Peers: ['east'] })
  await intentions('api', allow('web'))
  t.same(open('api', 'web'), [])
})

t.test('a revoked share keeps the terms that a new one does not state', async t => {
  const { share, unshare, read, write, intentions } = await scene(t)
  const terms = async () => (await read('isthmus/shares')).find((each: any) => each.Caller === 'web')
  await write(http)
  await share('api', 'web@east', { Paths: ['/v1'], Methods: ['GET'], TTL: '720h', Limits: { RequestsPerSecond: 5 } })
  const { ExpiresAt } = await terms()
  await unshare(web)
  await share('api', 'web@east', { Paths: ['/v2'] })
  t.match(await terms(), { State: 'active', Paths: ['/v2'], Methods: ['GET'], RequestsPerSecond: 5, ExpiresAt }, 'its former ones')
  await unshare(web)
  await intentions('api', { Name: '*', Peer: 'east', Permissions: [{ Action: 'allow', HTTP: { Methods: ['HEAD'] } }] })
  await share('api', 'web@east')
  t.match(await terms(), { Access: 'HEAD', ExpiresAt: /^$/ }, 'or those of the entry that grants it now')
  await unshare(web)
  await share('api', 'web@east', { Replace: true })
  t.match(await terms(), { Access: 'all' }, 'Replace discards them')
})

t.test('neither an older wildcard nor a file takes the restrictions from a revoked share', async t => {
  const { share, unshare, read, write, intentions } = await scene(t)
  const terms = async () => (await read('isthmus/shares')).find((each: any) => each.Service === 'api' && each.Caller === 'web')
  await write(http)
  await share('api', 'web@east', { Methods: ['GET'], TTL: '720h', Limits: { RequestsPerSecond: 5 } })
  const { ExpiresAt } = await terms()
  await share('*', '*@east')
  await unshare(web)
  await share('api', 'web@east')
  t.match(await terms(), { Access: 'GET', RequestsPerSecond: 5, ExpiresAt }, 'its own share had overridden the wildcard')
  await unshare(web)
  t.match(await intentions('api', allow('web')), 'to lift that, run: isthmus share api --with web@east')
  t.match((await unshare({ ...web, Lift: true, DryRun: true })).Warnings, [/^the former terms of api for web@east \(GET.* no longer apply/])
  await share('api', 'web@east')
  t.match(await terms(), { Access: 'all', RequestsPerSecond: 5, ExpiresAt }, 'a write keeps the quota and the expiry that it omits')
})

t.test('the reports of lifts and of a mistyped service', async t => {
  const { share, unshare, intentions } = await scene(t)
  await share('api', 'web@east')
  await unshare(web)
  t.match((await unshare({ ...web, Lift: true })).Warnings, [/^this opens no call/])
  await intentions('*', allow('web', ''), allow('*'))
  await unshare({ Callers: ['default/web'] })
  t.match((await unshare({ Callers: ['default/web'], Lift: true })).Access.Allowed, [{ Text: /^web may call / }], 'local calls are listed')
  t.match((await unshare({ Services: ['aip'], Callers: ['default/web'] })).Warnings, ['no service aip is registered or configured'])
  await unshare({ Peers: ['east'] })
  t.same((await share('api', 'job@east')).Access.Open, [], 'a share is not reported as an incomplete revocation')
})

t.test('a revoked share whose expiry has passed needs a new one', async t => {
  const { share, unshare, open, intentions } = await scene(t)
  await intentions('api', { ...allow('web'), ExpiresAt: '2020-01-01T00:00:00Z' })
  await unshare(web)
  await t.rejects(share('api', 'web@east'), /expired at 2020-01-01.*--for 30d/)
  await share('api', 'web@east', { TTL: '1h' })
  t.same(open('api', 'web'), ['web'])
})

t.test('after offboarding, a share has only the terms that it states', async t => {
  const { send, share, read, write } = await scene(t)
  await write(http)
  await share('api', 'web@east', { Paths: ['/v1'] })
  await send('POST', 'isthmus/offboard', { Peer: 'east' })
  await share('api', 'web@east')
  t.match(await read('isthmus/shares'), [{ Access: 'all' }])
})

t.test('an export that serves only revoked calls is stored, and withheld', async t => {
  const { send, read, share, unshare, intentions, isExported } = await scene(t)
  await share('api', 'web@east')
  await unshare(web)
  const Services = ['api', 'db'].map(Name => ({ Name, Consumers: [{ Peer: 'east' }] }))
  const Entries = [
    { Kind: 'exported-services', Name: 'default', Services },
    { Kind: 'service-intentions', Name: 'api', Sources: [allow('web')] },
  ]
  await send('PUT', 'isthmus/config', { Entries })
  t.same((await read('config/exported-services/default')).Services, Services)
  t.same(['api', 'db'].map(isExported), [false, true], 'only the other service is exported')
  await intentions('api', allow('web'), allow('cron'))
  t.ok(isExported('api'), 'another caller gets the export')
})

t.test('a revoked wildcard covers the callers that it had admitted, until one is shared', async t => {
  const { intentions, share, unshare, open } = await scene(t)
  await intentions('api', allow('*'), allow('named'))
  await unshare({ ...web, Callers: ['*@east'] })
  await share('api', 'shared@east')
  await intentions('api', allow('*'), allow('named'), allow('shared'), allow('new'))
  t.same(open('api', 'named', 'shared', 'new', 'other'), ['named', 'shared'])
})

t.test('writing saved exports does not export a revoked member of a service again', async t => {
  const { share, read, write, unshare, isExported } = await scene(t)
  await share('api', 'web@east', { Members: ['api-0'] })
  const saved = { Kind: 'exported-services', Name: 'default', Services: (await read('config/exported-services/default')).Services }
  await unshare({ Services: ['api-0'], Peers: ['east'] })
  t.match(await write(saved), /api-0 for \*@east was revoked/)
  t.same(['api', 'api-0'].map(isExported), [true, false])
  await share('api', 'web@east', { Members: ['api-0'] })
  t.ok(isExported('api-0'), 'sharing the member lifts that')
})

t.test('a route to a shared service does not reopen a revoked name', async t => {
  const { write, share, unshare, open } = await scene(t)
  await share('api', 'web@east')
  await unshare({ Callers: ['web@east'] })
  await share('next', 'web@east')
  for (const Name of ['api', 'alias']) await write({ Kind: 'service-resolver', Name, Redirect: { Service: 'next' } })
  t.same(
    ['api', 'alias', 'next'].map(each => open(each, 'web')),
    [[], [], ['web']],
  )
})

t.test('a routed name stays revoked for a caller that is excepted from a revocation for all services', async t => {
  const { write, intentions, unshare, open } = await scene(t)
  await write({ Kind: 'sameness-group', Name: 'all', Members: [{ Peer: 'east' }] })
  await unshare({ Peers: ['east'] })
  await unshare({ Services: ['*'], Callers: ['web@east'], Lift: true })
  await write({ Kind: 'service-resolver', Name: 'api', Redirect: { Service: 'db' } })
  await intentions('db', allow('web'))
  t.same(open('api', 'web'), ['web'], 'the route admits it')
  await unshare(web)
  t.same([open('api', 'web'), open('db', 'web')], [[], ['web']])
})

t.test('an offboarded peer gains no access when it is added to its sameness group again', async t => {
  const { send, write, intentions, open } = await scene(t)
  const group = { Kind: 'sameness-group', Name: 'regions', Members: [{ Peer: 'east' }, { Peer: 'west' }] }
  await write(group)
  await intentions('api', { Name: 'web', SamenessGroup: 'regions', Action: 'allow' })
  await send('POST', 'isthmus/offboard', { Peer: 'east' })
  t.match(await write(group), /api for web@east was revoked/)
  t.same(open('api', 'web'), [])
})

t.test("a local caller stays revoked against Consul's intention API, for one service or all", async t => {
  const { send, read, unshare } = await scene(t)
  const allowed = () =>
    Promise.all(['api', 'db'].map(async name => (await read(`connect/intentions/check?source=web&destination=${name}`)).Allowed))
  const local = { Callers: ['default/web'] }
  await unshare({ ...local, Services: ['api'] })
  const { headers } = await send('PUT', 'connect/intentions/exact?source=web&destination=api', { Action: 'allow' })
  t.match(headers.get('x-isthmus-note'), 'isthmus unshare api --with default/web --lift')
  t.same(await allowed(), [false, true])
  t.match(await read('connect/intentions'), { length: 1, 0: { Action: 'allow' } }, 'the list shows the intention as written')
  await unshare(local)
  t.same(await allowed(), [false, false])
  await unshare({ ...local, Lift: true })
  t.same(await allowed(), [true, true])
})

t.test('revoking a local caller says where it can still call', async t => {
  const { send, write, unshare } = await scene(t)
  await send('PUT', 'isthmus/imports', { Services: ['db@west'], Callers: ['web'] })
  await write({ Kind: 'service-resolver', Name: 'api', Redirect: { Service: 'next' } })
  const texts = ({ Access }: any) => Access.Open.map((each: any) => each.Text).join('\n')
  const routed = await unshare({ Services: ['api'], Callers: ['default/web'] })
  t.ok(routed.IsStillOpen, 'a route to another service makes it incomplete')
  t.match(texts(routed), 'web can still call api, where a route sends its calls to next')
  t.match(texts(await unshare({ Callers: ['default/web'] })), 'web can still call db@west')
})

t.test('a withdrawn import stays closed under wildcards and after a deletion', async t => {
  const { send, write, remove, mayImport, read, call } = await scene(t)
  const entry = { Kind: 'imported-services', Name: 'west' }
  await send('PUT', 'isthmus/imports', { Services: ['db@west', 'api@west'], Callers: ['web'] })
  await send('DELETE', 'isthmus/imports', { Services: ['db@west'], Callers: ['web'] })
  const state = () => [mayImport('web', 'db', 'west'), mayImport('web', 'api', 'west')]
  const all = [{ Name: '*', Callers: ['*'] }]
  t.match(await write({ ...entry, Services: all }), 'isthmus import db@west --for web')
  t.same(state(), [false, true], 'after a wildcard for the peer')
  t.same((await read('config/imported-services/west')).Services, all, 'which is stored')
  await remove('imported-services/west')
  t.same(state(), [false, true], 'after the deletion of its entry')
  await write({ ...entry, Name: '*', AllPeers: all })
  t.same(state(), [false, true], 'under an import from all peers')
  await send('PUT', 'isthmus/imports', { Services: ['*@west'], Callers: ['web'] })
  t.same(state(), [false, true], 'after the import of a wildcard')
  const { Diff } = await call('PUT', 'isthmus/imports', { Services: ['db@west'], Callers: ['web'] })
  t.match(Diff.join('\n'), '- revocation/db: the import of db@west for web')
  t.same(state(), [true, true], 'the advised command opens it')
})

t.test('a write that runs beside a revocation does not undo it', async t => {
  const { intentions, share, unshare, open } = await scene(t)
  await share('api', 'web@east')
  await Promise.all([unshare(web), ...['a', 'b', 'c', 'd'].map(name => intentions('api', allow('web'), allow(name)))])
  t.same(open('api', 'web'), [])
})
