// Share, Import and PeerPolicy resources: who may use them, their fields, and their expiry.
import t from 'tap'
import { putRecord } from '../../src/agent/state/catalog/commit.ts'
import { keys } from '../../src/agent/state/catalog/keys.ts'
import { hostHeaderOf } from '../../src/mesh/match/host-rewrite.ts'
import { eventually } from '../support/until.ts'
import { customPath, namesPath, startScene } from './scene.ts'
import { startSharingScene } from './sharing-scene.ts'

const intentions = (...sources: object[]) => ({ destination: { name: 'api' }, sources })

t.test("a namespace's Share has an effect only while the operator allows that peer", async t => {
  const { api, parts, apply, status, exports, callers, remove } = await startSharingScene(t)
  const refusal = /^False the namespace shop may not share with west; .* spec.shareFrom of the PeerPolicy west in the namespace isthmus$/
  t.match(await apply('shop', 'shares/api', { with: ['web@west'] }), refusal)
  t.same([exports(), callers(), api.objects.get(namesPath)!['data']], [[], [], undefined], 'it writes nothing, and claims no name')
  t.match(await apply('shop', 'peerpolicies/west', { shareFrom: ['shop'] }), /^False a PeerPolicy affects the whole mesh/)
  await apply('isthmus', 'peerpolicies/north', { shareFrom: ['shop'] })
  await apply('isthmus', 'peerpolicies/west', { shareFrom: ['staging'] })
  t.match(await status('shop', 'shares/api'), refusal, 'its own policy, and those of other peers and namespaces, do not count')

  await apply('isthmus', 'peerpolicies/west', { shareFrom: ['shop', 'staging'] })
  t.match(await status('shop', 'shares/api'), /^True/)
  t.same(exports(), ['api to west'], 'the service is exported once the policy allows it')
  t.same(callers(), ['web@west all'], 'the caller is allowed once the policy allows it')
  t.has(await parts.audit.history('exported-services'), [{ Operation: 'share', Actor: { Name: 'Kubernetes resource shop/api' } }])
  t.match(await apply('staging', 'shares/api', { with: ['job@west'] }), /^False the service name api belongs to the namespace shop/)
  t.match(await apply('staging', 'shares/all', { services: ['*'], with: ['job@west'] }), /^False .*whole mesh/)
  t.match(await apply('shop', 'shares/api', { with: ['web@west', 'web@south'] }), /^False .*may not share with south/)
  t.same([exports(), callers()], [['api to west'], ['web@west all']], 'the allowed peer keeps its share')

  t.match(await apply('shop', 'shares/api', { with: ['web@west'], path: ['/v1'] }), /^False spec: Unrecognized key/)
  t.same(callers(), ['web@west all'], 'an invalid Share keeps its last valid terms')
  await remove('isthmus', 'peerpolicies/west')
  await eventually(() => exports().length + callers().length === 0)
  t.pass('but not once the policy is gone')
})

t.test('a Share stores the same entries as the command, and takes them away', async t => {
  const [one, other] = [await startSharingScene(t), await startSharingScene(t)]
  const entries = ({ parts }: typeof one) =>
    JSON.parse(
      JSON.stringify(parts.tables.configEntries().value, (key, value: unknown) => (/^claims$|Index$/.test(key) ? undefined : value)),
    ) as { kind: string }[]
  for (const { apply } of [one, other]) {
    await apply('isthmus', 'peerpolicies/west', { shareFrom: ['*'] })
    await apply('shop', 'servicedefaults/api', { protocol: 'http' })
  }
  const flags = '--path /v1 --except /v1/admin --method get --rate 600/m --concurrency 4 --members api-0 --host-header localhost'
  t.match(await one.cli(`share api --with web@west,job@west ${flags}`), /^0 /)
  const terms = {
    paths: ['/v1'],
    except: ['/v1/admin'],
    methods: ['get'],
    rate: '600/m',
    concurrency: 4,
    members: ['api-0'],
    hostHeader: 'localhost',
  }
  await other.apply('shop', 'shares/api', { with: ['web@west', 'job@west'], ...terms })
  t.match(await other.status('shop', 'shares/api'), /^True .*no instance of api is the member api-0/)
  await Promise.all([one.settled(), other.settled()])
  t.same(entries(other), entries(one))
  const stored = other.parts.tables.configEntries().value
  await other.settled()
  t.same(other.parts.tables.configEntries().value, stored, 'a further pass writes nothing')
  t.match(await other.cli('share'), /api for web@west comes from Kubernetes: kubectl get share api -n shop/)
  await other.remove('shop', 'shares/api')
  t.same(
    entries(other).map(each => each.kind),
    ['service-defaults'],
    'only the ServiceDefaults remains',
  )
  t.equal(hostHeaderOf(other.parts.tables.configEntry('service-defaults', 'api').value), undefined)
})

t.test("a Share with only an exception does not replace a wildcard's paths", async t => {
  const { apply, cli, status } = await startSharingScene(t)
  await apply('isthmus', 'peerpolicies/west', { shareFrom: ['*'] })
  await apply('shop', 'servicedefaults/api', { protocol: 'http' })
  await cli('share api --with *@west --path /v1')
  await apply('shop', 'shares/api', { with: ['web@west'], except: ['/v1/admin'] })
  t.match(await status('shop', 'shares/api'), /^False .*would allow requests that the one with \*@west refuses/)
})

t.test('a Host header outlasts a re-created ServiceDefaults', async t => {
  const { parts, apply, remove } = await startSharingScene(t)
  const defaults = () => parts.tables.configEntry('service-defaults', 'api').value
  await apply('isthmus', 'proxydefaults/global', { config: { protocol: 'http' } })
  t.match(await apply('isthmus', 'shares/api', { with: ['web@west'], hostHeader: 'localhost' }), /^True/)
  t.equal(await apply('shop', 'servicedefaults/api', { protocol: 'grpc' }), 'True')
  t.same(defaults()?.protocol, 'grpc', 'the ServiceDefaults set the protocol')
  t.same(hostHeaderOf(defaults()), 'localhost', 'the Host header of the Share is kept')
  await remove('shop', 'servicedefaults/api')
  t.same(defaults()?.protocol, 'http', 'the protocol falls back to that of the proxy defaults')
  t.same(hostHeaderOf(defaults()), 'localhost', 'the Host header outlives the ServiceDefaults')
  await remove('isthmus', 'shares/api')
  t.equal(defaults(), undefined)
})

t.test('neither a pass nor a re-created Share renews an expiry', async t => {
  const { parts, apply, status, remove, exports, callers, cli } = await startSharingScene(t)
  const expiry = () => parts.tables.configEntry('service-intentions', 'api').value?.sources[0]?.expiresAt
  const spec = { with: ['web@west'], for: '1h' }
  const nowMs = Date.now()
  t.match(await apply('isthmus', 'shares/api', spec), /^True expires at 20/)
  const first = expiry()
  t.ok(Date.parse(first!) > nowMs + 3_590_000, 'the period starts when the Share is applied')
  const { restore } = t.capture(Date, 'now', () => nowMs + 1_800_000)
  await apply('isthmus', 'shares/api', { ...spec, concurrency: 2 })
  t.equal(expiry(), first, 'another change keeps it')
  await remove('isthmus', 'shares/api')
  await apply('isthmus', 'shares/api', spec)
  t.equal(expiry(), first, 'a re-created Share keeps it')
  restore()

  await parts.catalog.change({
    ops: [putRecord(keys.sharePeriod('west', 'api', 'web'), { forMs: 3_600_000, expiresAt: '2020-01-01T00:00:00Z' })],
  })
  t.match(await status('isthmus', 'shares/api'), /^False the share of api with web@west expired at 2020.*set another spec.for/)
  t.same([exports(), callers()], [[], ['web@west expired']], 'an expired Share has no export')
  t.match(await cli('share --format json'), /to renew it, set another for, or a later until: kubectl edit share api -n isthmus/)
  await remove('isthmus', 'shares/api')
  t.match(await apply('isthmus', 'shares/api', spec), /^False .*expired/, 'a re-created Share stays expired')
  t.match(await apply('isthmus', 'shares/api', { ...spec, for: '2h' }), /^True/)
  t.same([exports(), callers()], [['api to west'], ['web@west all']], 'another duration renews it')

  await apply('isthmus', 'shares/api', { with: ['web@west'], for: undefined, until: new Date(Date.now() + 500).toISOString() })
  await eventually(() => exports().length === 0)
  t.same(callers(), ['web@west expired'], 'until ends it by itself')
})

t.test("a namespace's ServiceIntentions admits a peer only with the operator's consent", async t => {
  const { apply, status, callers, cli, remove } = await startSharingScene(t)
  const sources = [
    { name: '*', peer: 'west', action: 'allow' },
    { name: 'spy', peer: 'west', action: 'deny' },
    { name: 'web', action: 'allow' },
  ]
  t.match(await apply('shop', 'serviceintentions/api', intentions(...sources)), /^False the namespace shop may not share with west/)
  t.same(callers(), ['spy@west denied', 'web all'], 'local callers and denials apply')
  await cli('share api --with job@west --for 1h')
  t.match(await status('shop', 'serviceintentions/api'), /^False/, "it cannot widen the operator's share")
  await cli('unshare api --with job@west')

  await apply('isthmus', 'exportedservices/default', { services: [{ name: 'api', consumers: [{ peer: 'west' }] }] })
  t.match(await status('shop', 'serviceintentions/api'), /^True/, 'an ExportedServices leaves the callers to the namespace')
  await remove('isthmus', 'exportedservices/default')
  t.match(await status('shop', 'serviceintentions/api'), /^False/)
  await cli('config write -', { Kind: 'exported-services', Name: 'default', Services: [{ Name: 'api', Consumers: [{ Peer: 'west' }] }] })
  t.match(await status('shop', 'serviceintentions/api'), /^True/, 'so does a handwritten export')
  await cli('share api --with job@west')
  t.equal(await status('shop', 'serviceintentions/api'), 'True', 'and a later share does not withdraw that')
})

t.test("a namespace's resource does not bypass the operator's denial", async t => {
  const { apply, status, callers, exports, cli } = await startSharingScene(t)
  await apply('isthmus', 'peerpolicies/west', { shareFrom: ['shop'] })
  await cli('config write -', { Kind: 'service-intentions', Name: 'api', Sources: [{ Name: '*', Peer: 'west', Action: 'deny' }] })
  t.match(
    await apply('shop', 'shares/api', { with: ['web@west'] }),
    /^False the intention for web@west would bypass the intention for \*@west/,
  )
  const conflict = await apply('shop', 'shares/api', { with: ['*@west'] })
  t.match(conflict, /^False a command has set .* an operator removes it from service-intentions\/api/)
  t.same(exports(), [], 'nothing is exported')
  t.same(callers(), ['*@west denied'], "the operator's denial stays")
  t.match(await cli('config delete --kind service-intentions --name api'), /^0 /, 'the advice works')
  t.match(await status('shop', 'shares/api'), /^True/)
  await apply('isthmus', 'serviceintentions/api', intentions({ name: '*', peer: 'west', action: 'deny' }))
  t.match(await status('shop', 'shares/api'), /^False another resource defines .*: kubectl get serviceintentions api -n isthmus/)
  t.same([exports(), callers()], [[], ['*@west denied']], "the operator's later resource wins")
})

t.test('an Import needs consent, adds only its own callers, and never opens the peer', async t => {
  const { parts, apply, status, remove, cli } = await startSharingScene(t)
  const stored = () => parts.tables.configEntry('imported-services', 'west').value?.services
  const spec = { services: ['api@west'], for: ['web'] }
  t.match(await apply('shop', 'imports/api', spec), /^False the namespace shop may not import from west; .* spec.importInto/)
  t.equal(stored(), undefined, 'it has not closed the peer for the other namespaces')
  t.match(await apply('isthmus', 'peerpolicies/west', { importInto: ['shop'] }), /^True .*only if an import lists it/)
  t.equal(await status('shop', 'imports/api'), 'True')
  t.match(await apply('shop', 'imports/all', { ...spec, for: ['*'] }), /^False .*whole mesh/)
  t.match(await apply('shop', 'imports/host', { ...spec, hosts: ['bank.example'] }), /^False spec.hosts .*ExternalName/)
  t.match(await cli('import api@west --for job --allow-origin https://app.example'), /^0 /)
  await apply('isthmus', 'imports/host', { services: ['api@west'], hosts: ['api.west.example'] })
  await apply('isthmus', 'importedservices/west', { services: [{ name: 'db', callers: ['job'] }] })
  t.same(stored(), [
    { name: 'api', callers: ['web', 'job'], hosts: ['api.west.example'], allowedOrigins: ['https://app.example'] },
    { name: 'db', callers: ['job'] },
  ])
  t.match(await cli('unimport api@west --for web'), /^1 .*kubectl edit import api -n shop/)
  t.match(await cli('unimport api@west --for job'), /^0 /)
  t.match(await cli('import api@west --allow-origin='), /^0 - .*app.example/)
  await remove('isthmus', 'peerpolicies/west')
  t.match(await status('shop', 'imports/api'), /^False/)
  for (const rest of ['imports/host', 'importedservices/west']) await remove('isthmus', rest)
  t.same(stored(), [], 'the empty entry still refuses all callers')
})

t.test('resources and commands share the imports from all peers and their exceptions', async t => {
  const { parts, apply, remove, cli } = await startSharingScene(t)
  const stored = () => {
    const { allPeers, exceptions } = parts.tables.configEntry('imported-services', '*').value!
    return { allPeers, exceptions }
  }
  const [db, api] = [
    { name: 'db', callers: ['job'] },
    { name: 'api', callers: ['web'] },
  ]
  await cli('import wiki@west --for job')
  await cli('import db@* --for job --all-peers')
  await cli('unimport db@west')
  t.match(await apply('isthmus', 'importedservices/all', { peer: '*', allPeers: [api] }), /^True/)
  t.match(await cli('unimport api@west'), /^0 /, "a command may add an exception to a resource's import")
  const exceptions = ['db', 'api'].map(name => ({ peer: 'west', name, callers: ['*'] }))
  t.same(stored(), { allPeers: [db, api], exceptions })
  await remove('isthmus', 'importedservices/all')
  t.same(stored(), { allPeers: [db], exceptions }, 'what commands wrote outlives the resource')
})

t.test('a resource gets the warnings of config write, at apply and in its status', async t => {
  const { apply, review, cli, addPod } = await startSharingScene(t)
  await addPod('shop', 'orders').register()
  t.match(await apply('isthmus', 'shares/orders', { with: ['web@wset'] }), /^True .*there is no peering wset yet/)
  const mistyped = { destination: { name: 'orders-sidecar-prxy' }, sources: [{ name: 'web', action: 'deny' }] }
  t.match(await apply('isthmus', 'serviceintentions/typo', mistyped), /^True .*did you mean orders-sidecar-proxy/)
  const subsets = { defaultSubset: 'v2', subsets: { v2: { filter: 'Service.Meta.version == v2' } } }
  await apply('shop', 'servicedefaults/api', { protocol: 'http' })
  await apply('shop', 'servicerouters/api', { routes: [{ match: { http: { pathPrefix: '/' } }, destination: { numRetries: 1 } }] })
  const resolver = { ...subsets, requestTimeout: '5s', failover: { '*': { targets: [{ datacenter: 'south' }] } } }
  const message = await apply('shop', 'serviceresolvers/api', resolver)
  await cli('config write -', { Kind: 'service-defaults', Name: 'db', Protocol: 'http' })
  await cli('config write -', {
    Kind: 'service-router',
    Name: 'db',
    Routes: [{ Match: { HTTP: { PathPrefix: '/' } }, Destination: { NumRetries: 1 } }],
  })
  const written = await cli('config write -', { Kind: 'service-resolver', Name: 'db', ...resolver })
  const warnings = /^service-resolver\/db: (.*)/m.exec(written)![1]!
  t.match(warnings, /datacenter "south".*RequestTimeout/, 'the command warns of the entry itself, and of its relation to others')
  t.equal(message, `True ${warnings.replaceAll(/\bdb\b/g, 'api')}`)

  t.match((await review('shop', 'ServiceResolver', 'api', resolver)).warnings, [/south/])
  t.match((await review('shop', 'ServiceDefaults', 'api', {})).warnings, [/without Protocol, callers reach "api" by tcp/])
  const web = { name: 'web', peer: 'west', action: 'allow' }
  const lifted = await review('shop', 'ServiceIntentions', 'api', intentions(web), intentions({ ...web, limits: { requestsPerSecond: 1 } }))
  t.same(lifted.warnings, ['this removes the limits of web@west'])
  t.match(await review('shop', 'Share', 'api', { with: ['web@west'] }), { allowed: true, warnings: [/may not share with west/] })
  for (const [spec, reason] of [
    [{ with: ['web'] }, /not a service of a peer/],
    [{ with: ['web@west'], for: '30' }, /duration with a unit/],
    [{ with: ['web@west'], paths: ['/v1/*'] }, /must begin with \//],
    [{ with: ['web@west'], burst: 5 }, /needs RequestsPerSecond/],
  ] as const)
    t.match(await review('shop', 'Share', 'api', spec), { allowed: false, status: { message: reason } })
})

t.test('a PeerPolicy and a Share apply in the partition of their namespace', async t => {
  const { api, parts, apply, synced } = await startScene(t, { partitions: { staging: 'stage' } })
  await apply('isthmus', 'peerpolicies/west', { shareFrom: ['*'] })
  t.match(await apply('staging', 'shares/api', { with: ['web@west'] }), /^False/, 'the policy of another partition does not count')
  const metadata = { annotations: { 'isthmus.mesh/partition': 'stage' } }
  api.put(customPath('isthmus', 'peerpolicies/west-of-stage'), { metadata, spec: { peer: 'west', shareFrom: ['staging'] } })
  await eventually(() => synced(customPath('staging', 'shares/api'))!.startsWith('True'))
  t.ok(parts.tables.partition('stage')!.configEntry('exported-services', 'stage').value)
  t.equal(parts.tables.configEntry('exported-services', 'default').value, undefined)
})

t.test('the effect of a resource on partners is an event on that resource', async t => {
  const { api, apply } = await startSharingScene(t)
  const eventOf = (text: string) => [...api.objects.values()].find(each => String(each['message']).includes(text))
  await apply('isthmus', 'shares/api', { with: ['web@west'] })
  await apply('isthmus', 'serviceresolvers/api', { redirect: { service: 'api-v2' } })
  await eventually(() => eventOf('Now refused: web@west has lost its share of api') !== undefined)
  t.has(eventOf('Now allowed: web@west may call api (all)'), { type: 'Normal', involvedObject: { kind: 'Share', name: 'api' } }, 'a gain')
  t.has(eventOf('Now refused'), { type: 'Warning', involvedObject: { kind: 'ServiceResolver', name: 'api' } }, 'a loss')
})
