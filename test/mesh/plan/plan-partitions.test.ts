// What a plan refuses of peers and routes because of their partition, and the names of upstreams in other partitions.
import t from 'tap'
import { surroundings } from '../../../src/agent/apis/xds/envoy-plan.ts'
import { translate } from '../../../src/mesh/envoy/translate.ts'
import { hostOf, parseForeignServiceName, parseMeshName } from '../../../src/mesh/plan/mesh-names.ts'
import { compile, resourceKey, type GatewayPlan } from '../../../src/mesh/plan/plan.ts'
import { names, type Resource, type Self } from '../../../src/mesh/snapshot/snapshot.ts'
import { externalSni, internalSni } from '../../../src/mesh/names/sni.ts'
import { serviceId } from '../../../src/mesh/names/spiffe.ts'
import { eastDomain, gatewaySelf, sidecarSelf, upstreamOf, westDomain } from '../../support/scenes/proxy-scene.ts'

type Row = [kind: string, name: string, value: object]
const roots = (peer: string, exportedPartition: string, pems = ['pem'], trustDomain = eastDomain): Row => [
  'roots',
  peer,
  { trustDomain, peer, exportedPartition, pems },
]

function planOf(self: Self, ...rows: Row[]) {
  const all: Row[] = [
    ['self', 'p', self],
    roots(names.localRoots, '', ['own'], westDomain),
    ['intentions', 'api', { sources: [] }],
    ...rows,
  ]
  const resources = all.map(([kind, name, value]) => ({ kind, name, version: '1', value }) as Resource)
  return compile(new Map(resources.map(each => [resourceKey(each), each])))!
}
const sidecar = sidecarSelf('west', 'api', 'http', 1, { inboundPeers: ['a', 'b'] })

t.test('a peer has one partition of its trust domain', async t => {
  const peersOf = (...rows: Row[]) => [...planOf(sidecar, ...rows).roots.values()].flatMap(({ peer }) => peer || []).sort()
  t.same(peersOf(roots('a', 'a'), roots('b', '')), ['a', 'b'])
  t.same(peersOf(roots('a', 'default'), roots('b', '')), [])
  t.same(peersOf(roots('a', 'a'), roots('b', '', ['pem'], `${eastDomain}/ap/a`)), ['a'])
  t.same(peersOf(roots('a', 'a', ['pem'], westDomain), roots('b', 'b/ns')), [])
  const problemOf = (sniOf: string, idOf: string) => {
    const upstream = upstreamOf('db', 'tcp', externalSni('db', 'us', eastDomain, sniOf), '')
    const value = { ...upstream, peer: 'a', spiffeIds: [serviceId(eastDomain, 'east', 'db', idOf)] }
    return planOf(sidecar, roots('a', 'a'), ['upstream', 'db', value]).upstreams.get('db')!.problem?.code
  }
  t.same(problemOf('a', 'a'), undefined, "a name and an identity in the peer's partition are accepted")
  t.same(problemOf('b', 'a'), 'wrong-sni', 'a server name in another partition is refused')
  t.same(problemOf('a', 'default'), 'wrong-identity', 'an identity in another partition is refused')
})

t.test('a gateway serves the names of its own partition, and each imported one for its owner only', async t => {
  const internal = (partition: string) => internalSni('api', 'west', westDomain, partition)
  const route = (kind: string, name: string, sni: string, more: object): Row => [
    kind,
    name,
    { sni, service: 'api', peer: '', endpoints: '', ...more },
  ]
  const [ofA, toPeer] = [externalSni('api', 'us', eastDomain, 'a'), externalSni('api', 'a', westDomain, 'own')]
  const plan = planOf(
    gatewaySelf({ partition: 'own', wan: { address: '127.0.0.1', port: 1 } }),
    roots('a', 'a'),
    roots('b', 'b'),
    route('exported', '1', internal('own'), { partition: '*' }),
    route('exported', '2', `v2.${internal('own')}`, { partition: '*' }),
    route('exported', '3', internal('default'), { partition: '*' }),
    route('exported', '4', toPeer, { peer: 'a' }),
    route('exported', '5', externalSni('api', 'a', westDomain), { peer: 'a' }),
    route('imported', '6', internal('other'), { partition: 'other' }),
    route('imported', '7', internal('third'), { partition: 'other' }),
    route('imported', '8', ofA, { peer: 'a' }),
    route('imported', '9', ofA, { peer: 'b' }),
  ) as GatewayPlan
  const wan = [internal('own'), `v2.${internal('own')}`, toPeer]
  t.same([...plan.wan.keys()], wan.toSorted())
  t.same([...plan.lan.keys()], [...wan, internal('other'), ofA].sort(), 'the LAN address also serves the names imported for their owners')
  t.equal(plan.lan.get(ofA)!.peer, 'a')
})

t.test('an Envoy verifies two peers of one trust domain by the roots that both list', async t => {
  const trusted = (ofA: string[], ofB: string[]) => {
    const keys = { leaf: { certPem: '', keyPem: '' }, linked: () => undefined, inline: () => undefined }
    const made = translate(planOf(sidecar, roots('a', 'a', ofA), roots('b', 'b', ofB)), keys, surroundings)
    const { validation_context } = new Map(made.all('secret')).get('callers') as any
    const bundles = validation_context.custom_validator_config.typed_config.trust_domains.map(
      (each: any) => each.trust_bundle.inline_string,
    )
    return [bundles, made.problems.size]
  }
  t.same(trusted(['old', 'new'], ['old', 'forged']), [['own\n', 'old\n'], 0])
  t.same(trusted(['old'], ['forged']), [['own\n'], 1])
})

t.test('a mesh name may have a partition', async t => {
  const place = { partition: 'a', datacenter: 'dc1' }
  const inB = { service: 'api', peer: '', partition: 'b' }
  for (const host of [hostOf(inB), 'API.virtual.default.ns.b.ap.dc1.dc.consul.']) t.strictSame(parseMeshName(host, place), inB)
  t.strictSame(parseMeshName('api.virtual.a.ap.consul', place), { service: 'api', peer: '' })
  t.strictSame(parseMeshName('api.virtual.default.ap.consul', place), { ...inB, partition: 'default' })
  t.strictSame(parseMeshName('api.virtual.ap.consul', place), { service: 'api', peer: 'ap' })
  t.strictSame(parseForeignServiceName('api.service.b.ap.dc1.dc.consul', place), inB)
  for (const host of ['api.service.a.ap.consul', 'api.service.b.ap.dc2.dc.consul', 'api.service.consul'])
    t.equal(parseForeignServiceName(host, place) ?? parseMeshName(host, place), undefined, host)
  t.strictSame(names.parse(names.of(inB)), inB)
})
