// Custom resources: their definitions, and the config entries and peerings that a server makes of them.
import { Mesh } from '../../src/mesh/config/config-entry.ts'
import t from 'tap'
import { parseAllDocuments } from 'yaml'
import { actingAs } from '../../src/agent/lib/actor.ts'
import { corePath } from '../../src/kubernetes/api/objects.ts'
import { definitionsTemplate } from '../../src/kubernetes/resources/definitions.ts'
import { descriptionKey, descriptions } from '../../src/kubernetes/resources/descriptions.ts'
import { ServiceDefaults } from '../../src/mesh/config/config-entry.ts'
import { renewalAdvice } from '../../src/mesh/sharing/shares.ts'
import { encodeInvitation } from '../../src/wire/sharing/invitation.ts'
import { eventually } from '../support/until.ts'
import { customPath, namesPath, startScene } from './scene.ts'

const intentions = (name: string, action: string) => ({ destination: { name }, sources: [{ name: 'web', action }] })

t.test("definitions have consul-k8s's field names, and prune nothing", t => {
  const specs = new Map(
    parseAllDocuments(definitionsTemplate()).map(each => [
      each.getIn(['spec', 'names', 'kind']),
      JSON.stringify(each.getIn(['spec', 'versions', 0, 'schema', 'openAPIV3Schema', 'properties', 'spec'])),
    ]),
  )
  t.same(Object.keys((JSON.parse(specs.get('ServiceIntentions')!) as { properties: object }).properties), ['sources', 'jwt', 'destination'])
  t.match(specs.get('ServiceDefaults'), /"mutualTLSMode":.*"externalSNI":/)
  t.match(specs.get('Mesh'), /"tlsMinVersion":\{"description":"[^"]+","type":"string"\}/)
  t.match(specs.get('ServiceResolver'), /"connectTimeout":\{"description":"[^"]+","x-kubernetes-int-or-string":true\}/)
  for (const spec of specs.values())
    t.equal(spec.split('"properties"').length, spec.split('},"x-kubernetes-preserve-unknown-fields"').length)
  t.end()
})

interface Schema {
  description?: string
  properties?: Record<string, Schema>
  items?: Schema
  additionalProperties?: Schema
}

/** Lists a schema and all fields below it, each with its path. */
function fieldsOf(schema: Schema, path: string[]): [string[], Schema][] {
  const { properties = {} } = schema.items ?? schema.additionalProperties ?? schema
  return [[path, schema], ...Object.entries(properties).flatMap(([name, each]) => fieldsOf(each, [...path, name]))]
}

t.test('definitions describe every kind and field, and every description is used', t => {
  const fields = parseAllDocuments(definitionsTemplate()).flatMap(each => {
    const { spec } = each.toJS() as { spec: { names: { kind: string }; versions: [{ schema: { openAPIV3Schema: Schema } }] } }
    return fieldsOf(spec.versions[0].schema.openAPIV3Schema, [spec.names.kind])
  })
  const texts = new Map(fields.map(([path, { description }]) => [path.join('.'), description]))
  t.same(
    [...texts.keys()].filter(path => !texts.get(path)),
    [],
    'nothing lacks a description',
  )
  t.match(texts.get('Share.spec.methods'), 'that the callers may use', 'the longest key applies')
  t.match(texts.get('ServiceRouter.spec.routes.match.http.methods'), 'Matches any', 'a shorter key applies elsewhere')
  const used = new Set(fields.filter(([path]) => path.length !== 2).map(([path]) => descriptionKey(path.toSpliced(1, 1))))
  t.same([...new Set(Object.keys(descriptions)).difference(used)], [], 'no description is left over')
  t.notMatch(definitionsTemplate(), '{{', 'Helm finds no template action in the texts')
  t.end()
})

t.test('an entry follows its resource, survives an invalid update and a failed list, and is repaired', async t => {
  const { api, parts, apply } = await startScene(t)
  const action = () => parts.tables.configEntry('service-intentions', 'api').value?.sources[0]?.action
  t.equal(await apply('shop', 'serviceintentions/rules', intentions('api', 'deny')), 'True')
  t.has(await parts.audit.history('service-intentions'), [{ Operation: 'config write', Actor: { Name: 'Kubernetes resource shop/rules' } }])
  const remove = () => parts.configEntries.delete('service-intentions', 'api')
  await t.rejects(actingAs({ operation: '', from: '127.0.0.1', request: 'DELETE' }, remove), /kubectl edit serviceintentions rules -n shop/)
  await remove()
  await eventually(() => action() === 'deny')
  t.match(await apply('shop', 'serviceintentions/rules', intentions('api', 'permit')), /^False .*Action/)
  t.match(await apply('shop', 'serviceintentions/rules', intentions('', 'deny')), /^False set spec.destination.name/)
  api.failing = /serviceintentions/
  api.endWatches(true)
  await eventually(() => api.failures >= 3)
  t.equal(action(), 'deny')
  api.delete(customPath('shop', 'serviceintentions/rules'))
  api.failing = undefined
  await eventually(() => action() === undefined)
})

t.test('a namespace writes only for its own services', async t => {
  const { api, parts, apply, synced } = await startScene(t)
  await apply('shop', 'serviceintentions/api', intentions('api', 'allow'))
  await parts.configEntries.write(ServiceDefaults.parse({ kind: 'service-defaults', name: 'manual' }))
  for (const [path, spec, reason] of [
    ['serviceintentions/a', intentions('api', 'allow'), 'belongs to the namespace shop'],
    ['serviceintentions/b', intentions('API', 'allow'), 'not a service name'],
    ['serviceintentions/c', intentions('*', 'allow'), 'whole mesh'],
    ['servicedefaults/d', { Na_me: 'api' }, 'remove it'],
    ['servicedefaults/e', { Kind: 'proxy-defaults' }, 'remove it'],
    ['servicedefaults/f', { Destination: { addresses: ['db.invalid'], port: 1 } }, 'whole mesh'],
    ['servicedefaults/manual', {}, 'written outside Kubernetes'],
    ['exportedservices/default', {}, 'whole mesh'],
    ['importedservices/west', {}, 'whole mesh'],
    ['peeringacceptors/west', { peer: { secret: { name: 'token' } } }, 'whole mesh'],
  ] as const)
    t.match(await apply('staging', path, spec), new RegExp(`^False .*${reason}`))
  t.match(await apply('outside', 'servicedefaults/free', {}), /^False .*not in the mesh/)
  t.equal(parts.tables.configEntries().value.length, 2)

  const source = () => parts.tables.configEntry('service-intentions', 'api').value?.meta?.['k8s-resource']
  t.equal(await apply('isthmus', 'serviceintentions/api', intentions('api', 'deny')), 'True')
  await eventually(() => synced(customPath('shop', 'serviceintentions/api'))!.startsWith('False isthmus/api already defines'))
  api.delete(customPath('isthmus', 'serviceintentions/api'))
  await eventually(() => source() === 'shop/api')
  api.put(namesPath, { data: { api: 'third' } })
  await eventually(() => source() === undefined)
})

t.test('removing the last source or consumer revokes its access', async t => {
  const { parts, apply } = await startScene(t)
  const stored = () => parts.tables.configEntry('service-intentions', 'api').value
  for (const [namespace, rest] of [
    ['shop', { sources: [] }],
    ['shop', { sources: null }],
    ['isthmus', {}],
  ] as const) {
    await apply('shop', 'serviceintentions/api', intentions('api', 'allow'))
    t.ok(stored())
    t.equal(await apply(namespace, 'serviceintentions/api', { destination: { name: 'api' }, ...rest }), 'True')
    t.equal(stored(), undefined)
  }
  const exported = (...consumers: object[]) => apply('isthmus', 'exportedservices/default', { services: [{ name: 'api', consumers }] })
  t.same(await exported({ peer: 'west' }), 'True there is no peering west yet', 'an export to an unknown peer is applied with a note')
  t.same(await exported(), 'True', 'an export without consumers is accepted')
  t.same(parts.tables.configEntry('exported-services', 'default').value!.services, [])
})

t.test('an ImportedServices resource is the entry of its peer, and stays when it is emptied', async t => {
  const { parts, apply } = await startScene(t)
  const stored = (name: string) => parts.tables.configEntry('imported-services', name).value
  t.equal(await apply('isthmus', 'importedservices/west', { services: [{ name: 'api', callers: ['web'] }] }), 'True')
  t.same(stored('west')?.services, [{ name: 'api', callers: ['web'] }], 'the name of the resource is the peer')
  t.equal(await apply('isthmus', 'importedservices/west', { services: null }), 'True')
  t.same(stored('west')?.services, [], 'an empty resource refuses all callers')
  t.equal(await apply('isthmus', 'importedservices/others', { peer: '*' }), 'True')
  t.ok(stored('*'), 'spec.peer names the entry for all peers')
})

t.test('an expired source becomes a denial', async t => {
  const { parts, apply } = await startScene(t)
  await apply('isthmus', 'peerpolicies/west', { shareFrom: ['shop'] })
  const sources = [{ name: 'web', peer: 'west', action: 'allow', expiresAt: new Date(Date.now() + 500).toISOString() }]
  t.match(await apply('shop', 'serviceintentions/api', { destination: { name: 'api' }, sources }), /^True/)
  await eventually(() => parts.tables.configEntry('service-intentions', 'api').value?.sources[0]?.action === 'deny')
  const entry = parts.tables.configEntry('service-intentions', 'api').value!
  t.equal(renewalAdvice(entry, entry.sources[0]!).Advice, 'to renew it, set a later expiresAt: kubectl edit serviceintentions api -n shop')
})

t.test('a clock that is set back does not revive an expired source', async t => {
  const { parts, apply } = await startScene(t)
  await apply('isthmus', 'peerpolicies/west', { shareFrom: ['shop'] })
  const nowMs = Date.now()
  const web = { name: 'web', peer: 'west', action: 'allow', expiresAt: new Date(nowMs + 3_600_000).toISOString() }
  const actionAfter = async (...sources: object[]) => {
    await apply('shop', 'serviceintentions/api', { destination: { name: 'api' }, sources })
    return parts.tables.configEntry('service-intentions', 'api').value?.sources.find(each => each.name === 'web')?.action
  }
  const { restore } = t.capture(Date, 'now', () => nowMs + 7_200_000)
  t.equal(await actionAfter(web), 'deny', 'it has expired')
  restore()
  t.equal(await actionAfter(web, { name: 'job', action: 'allow' }), 'deny', 'the next change of the resource keeps the denial')
  t.equal(await actionAfter({ ...web, expiresAt: new Date(nowMs + 3_601_000).toISOString() }), 'allow', 'another expiresAt renews it')
})

t.test('a resource removes its own restrictions, but not by omission those that were set outside Kubernetes', async t => {
  const { parts, apply } = await startScene(t)
  const peerLimits = [{ peer: 'west', maxConnections: 5 }]
  const stored = () => parts.tables.configEntry('mesh', 'mesh').value!.peerLimits
  await parts.configEntries.write(Mesh.parse({ kind: 'mesh', peerLimits }))
  t.match(await apply('isthmus', 'meshes/mesh', {}), /^False this would remove the limits of the peer west/)
  t.same(stored(), peerLimits)
  t.match(await apply('isthmus', 'meshes/mesh', { peerLimits }), /^True/)
  t.same(await apply('isthmus', 'meshes/mesh', { peerLimits: undefined }), 'True', 'the resource may omit its own limits')
  t.same(stored(), undefined, 'the limits are removed')
})

t.test('resources that depend on each other are created and deleted in any order', async t => {
  const { api, parts, apply, synced } = await startScene(t)
  t.match(await apply('shop', 'servicesplitters/api', { splits: [{ weight: 100 }] }), /^False .*protocol/)
  await apply('shop', 'servicedefaults/api', { protocol: 'http' })
  await eventually(() => synced(customPath('shop', 'servicesplitters/api')) === 'True')
  for (const plural of ['servicedefaults', 'servicesplitters']) api.delete(customPath('shop', `${plural}/api`))
  await eventually(() => parts.tables.configEntries().value.length === 0)
})

t.test('a mapped namespace writes to its partition, and a Mesh resource keeps peering through gateways', async t => {
  const { api, parts, apply } = await startScene(t, { partitions: { staging: 'stage' }, meshGateway: true })
  await apply('shop', 'servicedefaults/api', { protocol: 'http' })
  await apply('staging', 'servicedefaults/api', { protocol: 'grpc' })
  t.same(parts.tables.protocol('api').value, 'http', 'an unmapped namespace writes to the default partition')
  t.same(parts.tables.partition('stage')!.protocol('api').value, 'grpc', 'a mapped namespace writes to its partition')
  const mesh = () => parts.tables.configEntry('mesh', 'mesh').value!
  await apply('isthmus', 'meshes/mesh', { transparentProxy: { meshDestinationsOnly: true } })
  t.match(mesh(), { transparentProxy: { meshDestinationsOnly: true }, peering: { peerThroughMeshGateways: true } })
  api.delete(customPath('isthmus', 'meshes/mesh'))
  await eventually(() => !mesh().transparentProxy.meshDestinationsOnly)
  t.same(mesh().peering, { peerThroughMeshGateways: true })
})

t.test('an acceptor and a dialer peer two clusters with one token, until a resource is deleted', async t => {
  const [east, west] = [await startScene(t), await startScene(t, {}, 'west')]
  const [spec, secret] = [{ peer: { secret: { name: 'token' } } }, corePath('isthmus', 'secrets', 'token')]
  t.equal(await east.apply('isthmus', 'peeringacceptors/west', spec), 'True')
  const Actor = { Name: 'Kubernetes resource PeeringAcceptor/west' }
  t.has(await east.parts.audit.history('peering'), [{ Operation: 'peering generate-token', Actor }])
  const { data } = east.api.objects.get(secret)!
  t.match(await east.apply('isthmus', 'peeringacceptors/north', spec), /^False the Secret token has another use/)
  t.match(await west.apply('isthmus', 'peeringdialers/east', spec), /^False the token is missing/)
  west.api.put(secret, { data })
  await eventually(() => west.parts.peerings.read('east').value?.state === 'ACTIVE')
  t.equal(await west.apply('isthmus', 'peeringdialers/east', spec), 'True', 'the used token is not redeemed again')
  t.same(east.api.objects.get(secret)!['data'], data)
  await east.parts.peerings.generateToken({ peerName: 'manual' })
  east.api.delete(customPath('isthmus', 'peeringacceptors/west'))
  await eventually(() => west.parts.tables.peering('east').value?.state === 'TERMINATED')
  t.equal(east.parts.tables.peering('manual').value?.state, 'PENDING')
})

t.test("a dialer's events warn of a second name and of inherited access", async t => {
  const [east, west, north] = [await startScene(t), await startScene(t, {}, 'west'), await startScene(t, {}, 'north')]
  const dial = async (name: string, issuer: typeof east, peerName: string) => {
    const data = Buffer.from(await issuer.parts.peerings.generateToken({ peerName })).toString('base64')
    east.api.put(corePath('isthmus', 'secrets', name), { data: { data } })
    await east.apply('isthmus', `peeringdialers/${name}`, { peer: { secret: { name } } })
  }
  const events = (name: string) =>
    [...east.api.objects].flatMap(([path, event]) =>
      path.startsWith('/api/v1/namespaces/isthmus/events/') && (event['involvedObject'] as { name: string }).name === name ? event : [],
    )
  await dial('west', west, 'east')
  await eventually(() => east.parts.tables.trustBundle('west').value !== undefined)
  t.same(events('west'), [], 'a new peer gets no warning')
  await dial('second', west, 'orient')
  await eventually(() => events('second').length > 0)
  t.match(
    events('second'),
    [{ type: 'Warning', message: /your peer west already.*: kubectl delete PeeringDialer\/west -n isthmus$/ }],
    'a second name',
  )
  await dial('west', north, 'east')
  await eventually(() => events('west').length > 0)
  t.match(
    events('west'),
    [{ type: 'Warning', message: /inherits its access:.*every local service may call what west exports/s }],
    'a takeover',
  )
})

t.test('a dialer refuses an invitation for another name, and shows a hold in its status', async t => {
  const [east, west, north] = [await startScene(t), await startScene(t, {}, 'west'), await startScene(t, {}, 'north')]
  const [path, spec] = [customPath('isthmus', 'peeringdialers/west'), { peer: { secret: { name: 'token' } } }]
  const putToken = (token: string) => east.api.put(corePath('isthmus', 'secrets', 'token'), { data: { data: btoa(token) } })
  putToken(encodeInvitation(await west.parts.peerings.generateToken({ peerName: 'acme' }), '2099-01-01T00:00:00Z', [], 'acme'))
  t.match(await east.apply('isthmus', 'peeringdialers/west', spec), /^False the invitation is for acme.* isthmus\.mesh\/invited-as=acme$/)
  const dialer = east.api.objects.get(path)!
  east.api.put(path, { ...dialer, metadata: { ...dialer.metadata, annotations: { 'isthmus.mesh/invited-as': 'acme' } } })
  await eventually(() => east.parts.tables.trustBundle('west').value !== undefined)

  await east.apply('isthmus', 'exportedservices/default', { services: [{ name: 'api', consumers: [{ peer: 'west' }] }] })
  putToken(await north.parts.peerings.generateToken({ peerName: 'east' }))
  t.match(await east.apply('isthmus', 'peeringdialers/west', spec), /^False west is held.*peering update --name west --inherit/)
  await east.parts.peerings.update('west', {}, true)
  await t.resolves(
    eventually(() => east.synced(path) === 'True'),
    'the confirmation reaches the status',
  )
})
