/** `why` without a live probe: each step that the agent explains; and decisions by entries alone equal those of the proxies' plans. */
import t from 'tap'
import { keys } from '../../../../src/agent/state/catalog/keys.ts'
import { asRegistered, whyScene } from '../../../../src/agent/mesh/snapshots/why.ts'
import { runInSlices } from '../../../../src/lib/time/slices.ts'
import { boundaryCases } from '../../../../src/mesh/explain/boundary-cases.ts'
import { EntrySet } from '../../../../src/mesh/validation/entry-set.ts'
import { requestFacts } from '../../../../src/mesh/routing/forwarded.ts'
import { unknownFreshness, type Freshness } from '../../../../src/mesh/peering/freshness.ts'
import { Outcomes } from '../../../../src/mesh/explain/outcome.ts'
import type { PeeringState } from '../../../../src/mesh/peering/peering.ts'
import { PreparedQuery } from '../../../../src/mesh/catalog/prepared-query.ts'
import { parseServiceName, type WhyReport } from '../../../../src/mesh/explain/why-report.ts'
import { explain } from '../../../../src/mesh/explain/why.ts'
import { Mint } from '../../../support/mint.ts'
import { entryOf } from '../../../support/chain-entries.ts'
import { east, World } from './world.ts'

const mint = new Mint()
const root = await mint.root(east)
const expired = await mint.leaf(root, { san: `URI:spiffe://${east}`, ca: true, days: -1 })

let world: World
let state: PeeringState
let freshness: Freshness
let exported: string[] | null
t.beforeEach(async () => {
  world = await World.open()
  state = 'ACTIVE'
  exported = null
  freshness = { state: 'FRESH', ageMs: 1000, evidence: 'digest' }
  const own = { value: { roots: [{ rootCert: root.certPem }] }, index: 1, topics: ['ca-roots'] }
  world.context.ca = { ...world.context.ca, roots: () => own }
})
t.afterEach(() => world.close())

function why(source: string, destination: string, method = 'GET', path = '/', headers: [string, string][] = []): WhyReport {
  const given = {
    source: parseServiceName(source)!,
    destination: parseServiceName(destination)!,
    request: requestFacts(method, path, headers),
  }
  const asked = asRegistered(given, world.context)
  const peerings = {
    read: (name: string) => {
      const { value } = world.tables.peering(name)
      return { value: value && { ...value, state, streamStatus: { ...value.streamStatus, importedServices: exported } } }
    },
    freshness: () => freshness,
  }
  return explain(asked, whyScene(asked, world.context, peerings))
}

const amiss = ({ steps }: WhyReport) => steps.filter(each => each.state !== 'ok').map(each => `${each.step} ${each.code ?? ''}`)
const upstreams = (...names: string[]) => ({
  upstreams: names.map((destinationName, i) => ({ destinationType: 'service', destinationName, meshGateway: {}, localBindPort: 5000 + i })),
})
const peered = (name: string) => {
  const [first] = upstreams(name).upstreams
  return { upstreams: [{ ...first!, destinationPeer: 'east' }] }
}

/** Adds east as a peer, with its trust bundle, and imports api. */
async function importApi(meta: Parameters<World['importedProxies']>[3] = {}): Promise<void> {
  await world.peer('east', east)
  await world.put(keys.trustBundle('east'), { peer: 'east', trustDomain: east, rootPems: [root.certPem], exportedPartition: '' })
  await world.meshService('web', peered('api'))
  await world.importedInstances('east', 'api', ['passing', 'critical'])
  await world.importedProxies('east', 'api', [{ wan: '192.0.2.1' }, { wan: '192.0.2.2', status: 'critical' }], meta)
}

t.test('a caller whose own sidecar does not run is told so, unless another one of it does', async t => {
  await world.meshService('web', upstreams('api'))
  await world.meshService('api', {}, 21_001)
  const sources = [{ name: 'web', action: 'allow', type: 'consul', precedence: 0 }]
  await world.entry({ kind: 'service-intentions', name: 'api', sources })
  const source = () => why('web', 'api').steps.find(({ step }) => step === 'source')
  t.match(source(), { state: 'ok' })
  await world.check('listening', 'critical', 'web-sidecar-proxy')
  t.match(source(), { state: 'warning', code: 'sidecar-down', next: 'start it on the host of the app: isthmus sidecar --for web' })
  t.match(why('web', 'api'), { verdict: 'allow', code: 'sidecar-down' })
  await world.check('listening', 'passing', 'web-sidecar-proxy')
  t.match(source(), { state: 'ok' })
})

t.test('an upstream that leads to a prepared query counts for the service that the query returns', async t => {
  const upstream = { destinationType: 'prepared_query', destinationName: 'nearest', meshGateway: {}, localBindPort: 5000 }
  await world.meshService('web', { upstreams: [upstream] })
  await world.meshService('api', {}, 21_001)
  const id = '0c5f8bd5-5dc9-4a1c-8d3c-1e2b4f4f9d41'
  await world.put(keys.query(id), PreparedQuery.parse({ id, name: 'nearest', service: { service: 'api' } }))
  const upstreamOf = (report: WhyReport) => report.steps.find(({ step }) => step === 'upstream')
  t.match(upstreamOf(why('web', 'api')), { state: 'ok', text: 'the app dials the prepared query nearest, which leads to api now' })
  t.match(upstreamOf(why('web', 'nearest')), { state: 'failed', next: 'ask about that one: isthmus why web api' })
})

t.test('an upstream counts for the target that it fails over to', async t => {
  await importApi()
  await world.meshService('shop', upstreams('api'), 21_002)
  t.match(why('shop', 'api@east'), { code: 'upstream-missing' })
  await world.entry(entryOf({ Kind: 'service-resolver', Name: 'api', Failover: { '*': { Targets: [{ Peer: 'east' }] } } }))
  t.same(amiss(why('shop', 'api@east')), ['intentions exporter-decides'])
})

t.test('steps say whether they are about the local gateways', async t => {
  await importApi()
  const isLocal = (source: string, destination: string) => why(source, destination).steps.some(each => each.isLocalGateway)
  t.same(isLocal('web', 'api@east'), false, 'a call to a peer passes no local gateway')
  t.same(isLocal('api@east', 'web'), true, 'a call from a peer passes a local gateway')
  await world.entry(entryOf({ Kind: 'proxy-defaults', Name: 'global', MeshGateway: { Mode: 'local' } }))
  t.equal(isLocal('web', 'api@east'), true)
})

t.test('a service of a peer: health, age, names and bundle', async t => {
  await importApi()
  const whole = why('web', 'api@east', 'GET', '/x')
  t.same(whole.verdict, 'unknown', 'the importer cannot know the verdict')
  t.same(amiss(whole), ['intentions exporter-decides'], "only the exporter's intentions are left open")
  t.match(whole.steps.at(-1)?.next, / \(if it is a Consul cluster: consul config read -kind service-intentions -name api\)$/)
  const gateway = whole.steps.find(({ step }) => step === 'gateway')!
  t.equal(gateway.text, '2 gateways towards east, 1 healthy; 1 of 2 instances behind them healthy; FRESH 1.0s (digest)')
  t.same(
    gateway.endpoints!.map(({ address, healthy, health }) => [address, healthy, health]),
    [
      ['192.0.2.1', true, 'passing'],
      ['192.0.2.2', false, 'overall is critical'],
    ],
  )
  t.match(whole.next, 'isthmus why web@us api GET /x', 'the name that east has for us is in its server name')
  t.equal(whole.probe!.targets[0]!.peer, 'east')

  state = 'FAILING'
  freshness = unknownFreshness
  t.same(amiss(why('web', 'api@east')), ['peering peering-stale', 'intentions exporter-decides'])
  t.match(why('web', 'api@east'), { verdict: 'unknown', code: 'peering-stale', next: /isthmus peering read/ })
  state = 'ACTIVE'
  freshness = { state: 'FROZEN', ageMs: 90_000, evidence: 'digest' }
  t.same(amiss(why('web', 'api@east')), ['peering peering-stale', 'intentions exporter-decides'])
  freshness = { ...freshness, state: 'FRESH' }
  state = 'TERMINATED'
  t.match(why('web', 'api@east'), { verdict: 'unreachable', code: 'peering-down' })
  state = 'ACTIVE'

  await world.put(keys.trustBundle('east'), { peer: 'east', trustDomain: east, rootPems: [expired.certPem], exportedPartition: '' })
  t.match(why('web', 'api@east'), { verdict: 'unreachable', code: 'certificate-expired', text: /1 root of peer east, valid until/ })
  await world.delete(keys.trustBundle('east'))
  t.match(why('web', 'api@east'), { verdict: 'unreachable', code: 'no-trust-bundle' })
  await world.importedInstances('east', 'api', ['critical', 'critical'])
})

t.test('a service of which nothing came: the peering is not up, it has no instance, or it is not exported', async t => {
  await world.peer('east', east)
  await world.meshService('web', peered('api'))
  const told = () => {
    const { verdict, code, text, next } = why('web', 'api@east')
    return { verdict, code, text, next }
  }
  for (state of ['PENDING', 'ESTABLISHING', 'FAILING'] as const) {
    t.same(told(), {
      verdict: 'unreachable',
      code: 'peering-down',
      text: `the peering with east is ${state}, not ACTIVE, and api was not imported before`,
      next: 'for the cause run: isthmus peering read --name east',
    })
  }
  state = 'ACTIVE'
  exported = ['db', 'Api']
  t.match(told(), { verdict: 'unreachable', code: 'no-endpoint', text: 'east exports api to us, but no instance was received' })
  exported = ['db']
  t.match(told(), { verdict: 'unreachable', code: 'not-exported', text: 'east does not export api to us' })
})

t.test('a call is found by its names in any case', async t => {
  await world.meshService('Api')
  await world.meshService('Web', upstreams('API'))
  await world.entry({ kind: 'service-intentions', name: 'aPi', sources: [{ name: 'Web', action: 'allow', precedence: 9 }] })
  const report = why('wEB', 'api')
  t.same(report.verdict, 'allow', 'the intention matches in any case')
  t.same(amiss(report), [], 'no step reports a problem')
})

t.test('what a peer may not say of itself', async t => {
  await importApi({ spiffeId: ['spiffe://other.consul/ns/default/dc/dc2/svc/api'] })
  t.match(why('web', 'api@east'), { verdict: 'unreachable', code: 'wrong-identity', text: /is not in the trust domain/ })
  await importApi({ sni: ['api.default.dc2.internal.x'] })
  t.match(why('web', 'api@east'), { verdict: 'unreachable', code: 'wrong-sni' })
  await world.importedProxies('east', 'api', [])
  await world.importedInstances('east', 'api', ['passing'])
  t.match(why('web', 'api@east'), { verdict: 'unreachable', code: 'no-gateway', next: /mesh gateway/ })
})

t.test("a route's step states its PerTryTimeout", async t => {
  await world.meshService('web', upstreams('api'))
  await world.entry({ kind: 'service-defaults', name: 'api', protocol: 'http' })
  const routes = [{ match: { http: { pathPrefix: '/a' } } }, { destination: { perTryTimeoutMs: 250 } }]
  await world.entry({ kind: 'service-router', name: 'api', routes })
  t.same(why('web', 'api').steps.find(({ step }) => step === 'route')?.details, ['each attempt times out after 250 ms', 'retries once'])
})

t.test('names that lead nowhere', async t => {
  await world.meshService('web', upstreams('api', 'loop', 'far'))
  await world.entry({ kind: 'service-resolver', name: 'loop', redirect: { service: 'loop2' } })
  await world.entry({ kind: 'service-resolver', name: 'loop2', redirect: { service: 'loop' } })
  t.match(why('web', 'loop'), { verdict: 'unreachable', code: 'chain-invalid' })
  await world.entry({ kind: 'service-resolver', name: 'far', redirect: { service: 'api', peer: 'east' } })
  t.match(why('web', 'far'), { verdict: 'unreachable', code: 'unreachable-target' })
  t.match(why('web', 'api'), { verdict: 'unreachable', code: 'no-endpoint' })
  await world.service({ service: 'bare' })
  t.match(why('bare', 'api'), { verdict: 'unreachable', code: 'unknown-source', text: 'bare is registered, but has no sidecar' })
})

t.test('a caller of a peer needs a healthy local gateway', async t => {
  await importApi()
  await world.entry(entryOf({ Kind: 'exported-services', Name: 'default', Services: [{ Name: 'web', Consumers: [{ Peer: 'east' }] }] }))
  await world.service({ service: 'gw', kind: 'mesh-gateway', port: 8443 })
  await world.check('listening', 'critical', 'gw')
  t.match(why('api@east', 'web'), { verdict: 'unreachable', code: 'no-gateway', text: /is healthy/ })
  await world.service({ service: 'gw2', kind: 'mesh-gateway', port: 8444 })
  const gateway = why('api@east', 'web').steps.find(({ step }) => step === 'gateway')
  t.match(gateway, { state: 'ok', text: /^gw2 / })
})

t.test('a caller of a peer, at our gateway and behind it', async t => {
  await world.peer('east', east)
  await world.put(keys.trustBundle('east'), { peer: 'east', trustDomain: east, rootPems: [root.certPem], exportedPartition: '' })
  await world.meshService('api')
  await world.entry({ kind: 'service-defaults', name: 'api', protocol: 'http' })
  await world.exports([{ name: 'other', peers: ['east'] }])
  t.same(amiss(why('web@east', 'api')), ['export not-exported', 'gateway no-gateway', 'intentions unknown-identity'])
  await world.service({ service: 'gw', kind: 'mesh-gateway', port: 8443 })
  t.same(amiss(why('web@east', 'api')), ['export not-exported', 'gateway gateway-route-missing', 'intentions unknown-identity'])
  await world.exports([{ name: 'api', peers: ['east'] }])
  t.match(why('web@east', 'api'), { verdict: 'deny', code: 'denied-by-default', text: /callers from a peer are denied by default/ })
  t.match(why('web@east', 'api').next, '"Sources":[{"Name":"web","Peer":"east","Action":"allow"}]')
  const write = (more: object) => world.entry({ kind: 'service-intentions', name: 'api', ...more })
  await write({ sources: [{ name: 'web', peer: 'east', action: 'deny' }], meta: { 'isthmus-audit': 'true' } })
  t.match(why('web@east', 'api'), { verdict: 'allow', code: 'audited' })
  await write({ sources: [{ name: 'web', peer: 'east', permissions: [{ action: 'allow', http: { pathPrefix: '/' } }] }] })
  t.match(why('web@east', 'api', 'GET', '/%00'), { verdict: 'deny', code: 'malformed-path' })
  t.match(why('web@north', 'api'), { verdict: 'unreachable', code: 'unknown-peer' })

  // The gateway routes requests by the chain, and they are authorized in their final form.
  await world.entry({ kind: 'service-defaults', name: 'front', protocol: 'http' })
  const match = { http: { pathPrefix: '/v1/' } }
  await world.entry({ kind: 'service-router', name: 'front', routes: [{ match, destination: { service: 'api', prefixRewrite: '/' } }] })
  await world.exports([{ name: 'front', peers: ['east'] }])
  await write({ sources: [{ name: 'web', peer: 'east', permissions: [{ action: 'allow', http: { pathExact: '/x' } }] }] })
  const through = why('web@east', 'front', 'GET', '/v1/x')
  t.same(through.verdict, 'allow', 'the rewritten path is allowed')
  t.same(amiss(through), [], 'no step reports a problem')
  t.match(
    through.steps.find(({ step }) => step === 'route'),
    { from: [{ entry: 'service-router/front[0]' }] },
  )
  t.match(why('web@east', 'front', 'GET', '/v1/y'), { verdict: 'deny', code: 'denied-by-default' })
  t.match(why('web@east', 'front', 'GET', '/x'), { verdict: 'unreachable', code: 'no-endpoint' })
})

t.test('what entries alone decide is what the plans decide', async t => {
  const bodies = [
    { Kind: 'proxy-defaults', Name: 'global', Config: { protocol: 'http' } },
    { Kind: 'service-defaults', Name: 'db', Protocol: 'tcp' },
    {
      Kind: 'service-router',
      Name: 'api',
      Routes: [
        { Match: { HTTP: { PathPrefix: '/v2/', Methods: ['GET'] } }, Destination: { Service: 'api2', PrefixRewrite: '/' } },
        { Match: { HTTP: { Header: [{ Name: 'x-canary', Present: true }] } }, Destination: { Service: 'api2' } },
        { Match: { HTTP: { PathRegex: '/old/[^/]+' } }, Destination: { Service: 'split' } },
      ],
    },
    {
      Kind: 'service-splitter',
      Name: 'split',
      Splits: [
        { Weight: 50, Service: 'api' },
        { Weight: 50, Service: 'api2' },
      ],
    },
    {
      Kind: 'service-intentions',
      Name: 'api',
      Sources: [
        {
          Name: 'web',
          Permissions: [
            { Action: 'deny', HTTP: { PathPrefix: '/admin' } },
            { Action: 'allow', HTTP: { Methods: ['GET'], Header: [{ Name: 'x-role', Prefix: 'op' }] } },
          ],
        },
        { Name: 'web', Peer: 'east', Action: 'allow' },
        { Name: '*', Action: 'allow' },
      ],
    },
    {
      Kind: 'service-intentions',
      Name: 'api2',
      Sources: [{ Name: 'web', Permissions: [{ Action: 'allow', HTTP: { PathExact: '/ping' } }] }],
    },
    {
      Kind: 'service-intentions',
      Name: 'db',
      Sources: [
        { Name: 'web', Action: 'allow' },
        { Name: '*', Action: 'deny' },
      ],
    },
    { Kind: 'exported-services', Name: 'default', Services: [{ Name: 'api', Consumers: [{ Peer: 'east' }] }] },
  ]
  const entries = bodies.map(entryOf)
  await world.peer('east', east)
  await world.put(keys.trustBundle('east'), { peer: 'east', trustDomain: east, rootPems: [root.certPem], exportedPartition: '' })
  for (const entry of entries) await world.entry(entry)
  await world.service({ service: 'gw', kind: 'mesh-gateway', port: 8443 })
  for (const name of ['api', 'api2', 'db']) await world.meshService(name)
  for (const name of ['web', 'cron']) await world.meshService(name, upstreams('api', 'api2', 'db', 'split'))
  const { cases, unsampled, cut } = await runInSlices(boundaryCases([new EntrySet(entries)], ['web', 'cron']))
  t.same(unsampled, [], 'nothing is left without a sample')
  t.same(cut, false, 'the list of cases is complete')
  const outcomes = new Outcomes(new EntrySet(entries), { datacenter: 'dc1', defaultAction: 'deny' })
  const seen: Record<string, number> = {}
  for (const { source, destination, method, target, headers } of cases) {
    const known = source.peer === '' ? ['web', 'cron'].includes(source.service) : true
    if (!known || !['api', 'api2', 'db', 'split'].includes(destination.service)) continue
    const alone = outcomes.of({ source, destination, request: requestFacts(method, target, headers) })
    const name = source.peer === '' ? source.service : `${source.service}@${source.peer}`
    const planned = why(name, destination.service, method, target, headers)
    seen[planned.verdict] = (seen[planned.verdict] ?? 0) + 1
    if (planned.verdict !== alone.verdict) t.same(planned, alone, `${name} -> ${destination.service} ${method} ${target} ${headers.join()}`)
  }
  t.same(Object.keys(seen).toSorted(), ['allow', 'deny', 'depends', 'unreachable'], JSON.stringify(seen))
})
