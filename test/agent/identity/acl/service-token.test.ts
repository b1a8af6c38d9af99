// The rows of "A service's token" in SECURITY.md that need no second host: what `service:write` for web does to others and to the operator's records.
import { generateKeyPairSync, randomUUID } from 'node:crypto'
import t, { type Test } from 'tap'
import { Denials } from '../../../../src/agent/identity/acl/denials.ts'
import { registrationQuota } from '../../../../src/agent/apis/http/endpoints/catalog/registration-quota.ts'
import { ProxyReports } from '../../../../src/agent/mesh/traffic/proxy-reports.ts'
import { silentLogger } from '../../../../src/lib/log.ts'
import { createCsr } from '../../../../src/lib/tls/signing-request.ts'
import { serviceIdentityRules } from '../../../../src/mesh/acl/builtin-policies.ts'
import type { Resource, Self } from '../../../../src/mesh/snapshot/snapshot.ts'
import { serviceId } from '../../../../src/mesh/names/spiffe.ts'
import { namesHeaders } from '../../../../src/wire/snapshots/name-subscriptions.ts'
import { decodeResource, SnapshotReader } from '../../../../src/wire/snapshots/snapshot-reader.ts'
import type { TrafficReport } from '../../../../src/wire/proxies/traffic-report.ts'
import { agentWithHttp, type AgentPartsOptions } from '../../../support/scenes/agent-parts.ts'
import { FakeClock } from '../../../support/fake-clock.ts'
import { call } from '../../../support/processes.ts'
import { root, withTokens } from '../../../support/test-tokens.ts'
import { capabilityHeaders, ownCapabilities } from '../../../../src/wire/snapshots/proxy-capabilities.ts'

const register = 'agent/service/register'
const sidecarOf = (Name: string, Port: number, more = {}) => ({ Name, Port, Connect: { SidecarService: more } })

async function scene(t: Test, options: AgentPartsOptions = {}) {
  const agent = await agentWithHttp({ sidecarPorts: { min: 21_000, max: 21_255 }, ...options })
  t.teardown(() => agent.close())
  await withTokens(agent).set('web', serviceIdentityRules('web'))
  const as =
    (token: string) =>
    (path: string, body?: unknown, method = body === undefined ? 'GET' : 'PUT') =>
      call(agent.server.port, `/v1/${path}`, { method, body, headers: { 'x-consul-token': token } })
  /** Reads the stream as a proxy does, within the limits of a client agent. */
  const snapshotOf = async (service: string) => {
    const response = await fetch(`${agent.url}/v1/internal/isthmus/snapshot/${service}-sidecar-proxy`, {
      headers: { 'x-consul-token': root, ...capabilityHeaders(ownCapabilities), ...namesHeaders(['?captured']) },
    })
    let whole: Resource[] | undefined
    const sizeOf = (each: Resource) => JSON.stringify(each).length
    const reader = new SnapshotReader({ decode: decodeResource, sizeOf, onSync: resources => (whole = [...resources.values()]) })
    for await (const chunk of response.body!) if ((reader.push(chunk), whole)) break
    return whole!
  }
  const valueOf = async <T>(service: string, kind: string) =>
    (await snapshotOf(service)).find(each => each.kind === kind)?.value as T | undefined
  return { agent, asRoot: as(root), asWeb: as('web'), snapshotOf, valueOf }
}

t.test('the catalog API does not configure the proxies of a host that has an agent', async t => {
  const { asRoot, asWeb } = await scene(t)
  await asWeb(register, sidecarOf('web', 9000))
  const Service = {
    Kind: 'connect-proxy',
    Service: 'web-sidecar-proxy',
    Port: 21_000,
    Proxy: { DestinationServiceName: 'web', LocalServicePort: 8080 },
  }
  const onNode = (Node: string, members: object) => asWeb('catalog/register', { Node, SkipNodeUpdate: true, ...members })
  t.match(await onNode('alpha', { Service }), { status: 403, text: /node:write/ }, 'a sidecar')
  t.equal((await asWeb('txn', [{ Service: { Verb: 'set', Node: 'alpha', Service } }])).status, 409, 'a sidecar in a transaction')
  const Check = { Name: 'x', ServiceID: 'web', ExposedPort: 21_500, Definition: { HTTP: 'http://127.0.0.1:8080/orders' } }
  t.equal((await onNode('alpha', { Check })).status, 403, 'an exposed check')
  await asRoot('catalog/register', { Node: 'external', Address: '192.0.2.1' })
  t.equal((await onNode('external', { Service })).status, 200, 'on a node without an agent it still may')
})

t.test('DialedDirectly claims only the address that the registration came from', async t => {
  const { asRoot, asWeb, valueOf } = await scene(t)
  await asRoot(register, sidecarOf('caller', 1))
  await asRoot('catalog/register', { Node: 'external', Address: '192.0.2.1' })
  await asWeb('config', { Kind: 'service-defaults', Name: 'web', TransparentProxy: { DialedDirectly: true } })
  const proxy = (id: string, port: number) => ({
    Kind: 'connect-proxy',
    ID: id,
    Service: 'web-sidecar-proxy',
    Port: 1,
    Proxy: { DestinationServiceName: 'web', LocalServicePort: port },
  })
  const answers = [
    await asWeb(register, { ...sidecarOf('web', 1), ID: 'foreign', Address: '192.0.2.9' }),
    await asWeb('catalog/register', { Node: 'external', SkipNodeUpdate: true, Service: proxy('catalog', 2) }),
    await asWeb('txn', [{ Service: { Verb: 'set', Node: 'external', Service: proxy('txn', 3) } }]),
    await asWeb('internal/isthmus/proxy-node/web-sidecar-proxy--a', {
      ID: randomUUID(),
      Address: '192.0.2.9',
      Services: [proxy('agentless', 4)],
    }),
    await asWeb(register, { ...sidecarOf('web', 5), ID: 'own' }),
    await asRoot(register, { ...sidecarOf('web', 6), ID: 'vouched', Address: '192.0.2.9' }),
  ]
  t.strictSame(
    answers.map(each => each.status),
    [200, 200, 200, 200, 200, 200],
    'all are registered',
  )
  t.strictSame(
    (await valueOf<{ addresses: string[] }>('caller', 'captured'))?.addresses.toSorted(),
    ['127.0.0.1:5', '192.0.2.9:6'],
    'callers capture only the verified ones',
  )
  t.match((await asRoot('isthmus/traffic')).text, 'DialedDirectly has no effect for web', 'the operator is told')
  t.notMatch((await asRoot('health/connect/web')).text, /unverified/i, 'the API does not show the mark')
  t.equal(
    (await asWeb('catalog/register', { Node: 'external', Service: { Service: 'web', IsAddressUnverified: false } })).status,
    400,
    'nor accept it',
  )
})

t.test('a Destination and the Envoy JSON of upstreams need mesh:write', async t => {
  const { asRoot, asWeb } = await scene(t)
  const entry = { Kind: 'service-defaults', Name: 'web' }
  const Destination = { Addresses: ['192.0.2.9'], Port: 443 }
  const refused = { status: 403, text: /mesh:write/ }
  t.match(await asWeb('config', { ...entry, Destination }), refused, 'a new Destination')
  t.match(await asWeb('config', { ...entry, UpstreamConfig: { Defaults: { EnvoyClusterJSON: '{}' } } }), refused, 'a cluster')
  t.match(
    await asWeb('config', { ...entry, UpstreamConfig: { Overrides: [{ Name: 'db', EnvoyListenerJSON: '{}' }] } }),
    refused,
    'a listener',
  )
  await asRoot('config', { ...entry, Destination })
  t.equal((await asWeb('config', { ...entry, Destination, Protocol: 'http' })).status, 200, 'other settings beside them are its own')
  t.match(await asWeb('config', entry), refused, 'the removal would let callers bypass the gateway')
  t.match(await asWeb('config/service-defaults/web', undefined, 'DELETE'), refused, 'so would the deletion')
})

t.test('Expose in service-defaults opens only the port of the app', async t => {
  const { asRoot, asWeb, valueOf } = await scene(t)
  const exposing = (LocalPathPort: number, more = {}) => ({
    Kind: 'service-defaults',
    Name: 'web',
    Expose: { Paths: [{ Path: '/x', LocalPathPort, ListenerPort: 21_500 }] },
    ...more,
  })
  const exposed = async () => (await valueOf<Self>('web', 'self'))!.expose.map(each => each.localPathPort)
  t.match(
    (await asWeb('config', exposing(8080))).headers['x-isthmus-note'],
    'applies only where',
    'before any instance runs, the write warns',
  )
  await asRoot(register, sidecarOf('web', 9000))
  t.strictSame(await exposed(), [], "the neighbour's port stays closed")
  t.match(await asWeb('config', exposing(8080)), { status: 403, text: /mesh:write/ }, 'with an instance, the write is refused')
  await asWeb('config', exposing(9000))
  t.strictSame(await exposed(), [9000], 'its own port is exposed')
  await asRoot('config', exposing(9102))
  await asWeb('config', exposing(9102, { Protocol: 'http' }))
  t.strictSame(await exposed(), [9102], "the operator's path survives a write of other settings")
})

t.test('an agentless proxy cannot take the id of another node', async t => {
  const { agent, asRoot, asWeb } = await scene(t)
  const ID = randomUUID()
  const report = (service: string, id: string) => ({ ID: id, Address: '127.0.0.1', Services: [{ ID: service, Service: service }] })
  await asRoot('internal/isthmus/proxy-node/api--a', report('api', ID))
  t.equal((await asWeb('internal/isthmus/proxy-node/web--a', report('web', ID))).status, 409, 'that of a proxy')
  t.equal((await asWeb('internal/isthmus/proxy-node/web--a', report('web', agent.parts.config.nodeId))).status, 409, 'that of an agent')
  t.equal(agent.parts.proxyNodes.nameOf(ID), 'api--a', 'the other proxy is still found by its id')
})

t.test('routes lead callers to any service that the token can read, under their own identity', async t => {
  const { agent, asRoot, asWeb, valueOf } = await scene(t)
  await asRoot(register, sidecarOf('caller', 1, { Proxy: { Upstreams: [{ DestinationName: 'web', LocalBindPort: 1 }] } }))
  const redirect = { Kind: 'service-resolver', Name: 'web', Redirect: { Service: 'api' } }
  await asWeb('config', redirect)
  t.match(await valueOf('caller', 'upstream'), { service: 'api' }, 'a service identity can read all services')
  await withTokens(agent).set('web', `${serviceIdentityRules('web')}\nservice "api" { policy = "deny" }`)
  t.equal((await asWeb('config', redirect)).status, 403, 'a denial of the target prevents it')
})

t.test("oversized endpoints and routes do not keep a caller's intentions from it", async t => {
  const { asRoot, asWeb, snapshotOf } = await scene(t)
  await asRoot(register, sidecarOf('caller', 1, { Proxy: { Upstreams: [{ DestinationName: 'web', LocalBindPort: 1 }] } }))
  await asWeb('config', { Kind: 'service-defaults', Name: 'web', Protocol: 'http' })
  const hasIntentions = async () => (await snapshotOf('caller')).some(each => each.kind === 'intentions')
  const add = (i: number) => asWeb(register, { ...sidecarOf('web', 1, { Locality: { Region: 'x'.repeat(450_000) } }), ID: `web-${i}` })
  for (let i = 0; i < 8; i += 1) await add(i)
  const names = Array.from({ length: 25 }, (_, i) => `s${i}`)
  await asWeb('config', {
    Kind: 'service-resolver',
    Name: 'web',
    Subsets: Object.fromEntries(names.map(name => [name, { OnlyPassing: true }])),
  })
  const split = await asWeb('config', {
    Kind: 'service-splitter',
    Name: 'web',
    Splits: names.map(ServiceSubset => ({ ServiceSubset, Weight: 4 })),
  })
  t.equal(split.status, 200)
  t.ok(await hasIntentions(), 'with 90 MB of endpoints in subsets')
  for (let i = 8; i < 11; i += 1) await add(i)
  t.ok(await hasIntentions(), 'with endpoints beyond the length of a line')
  await asWeb('config/service-splitter/web', undefined, 'DELETE')
  await asWeb('config', { Kind: 'service-defaults', Name: 'web', Protocol: 'tcp' })
  t.equal((await asWeb('config', { Kind: 'service-resolver', Name: 'web', Redirect: { Service: 'x'.repeat(1100) } })).status, 200)
  t.ok(await hasIntentions(), 'with a target whose name is too long')
})

t.test('a service has a quota of bytes, checks and sidecars', async t => {
  const { asRoot, asWeb } = await scene(t)
  const acceptedOf = async (write: (i: number) => Promise<{ status: number; text: string }>) => {
    for (let i = 0; i < 300; i += 1) if (/may have/.test((await write(i)).text)) return i
    return Infinity
  }
  t.equal(await acceptedOf(i => asWeb(register, { ...sidecarOf('web', 1), ID: `web-${i}` })), registrationQuota.proxiesPerAgent, 'sidecars')
  t.equal((await asWeb(register, { ...sidecarOf('web', 2), ID: 'web-0' })).status, 200, 'a registered one can still change')
  t.equal((await asRoot(register, sidecarOf('api', 1))).status, 200, 'another service still gets a port')
  const Checks = Array.from({ length: 256 }, () => ({ TTL: '1h' }))
  t.equal(
    await acceptedOf(i => asWeb(register, { ID: `checked-${i}`, Name: 'web', Checks })),
    registrationQuota.checksPerAgent / 256,
    'checks',
  )
  t.equal((await asWeb('agent/check/register', { Name: 'more', ServiceID: 'web-0', TTL: '1h' })).status, 403, 'also one by one')
  const Services = [{ ID: 'web', Service: 'web', Tags: ['x'.repeat(500_000)] }]
  const nodes = await acceptedOf(i => asWeb(`internal/isthmus/proxy-node/web--${i}`, { ID: randomUUID(), Address: '127.0.0.1', Services }))
  t.ok(nodes > 50 && nodes < registrationQuota.bytes / 500_000, `bytes, after ${nodes} nodes`)
  t.equal(
    (await asWeb('catalog/register', { Node: 'alpha', SkipNodeUpdate: true, Service: Services[0] })).status,
    403,
    'also in the catalog',
  )
})

t.test('a service that floods the CA does not keep another from its certificate', async t => {
  const { agent } = await scene(t, { clock: new FakeClock() })
  const { ca } = agent.parts
  const { privateKey } = generateKeyPairSync('ec', { namedCurve: 'P-256' })
  const isSigned = (service: string) => {
    const uri = serviceId(ca.trustDomain, 'dc1', service)
    return ca.signCsr(createCsr(privateKey, uri), uri).then(
      () => true,
      () => false,
    )
  }
  t.ok(await isSigned('web'), 'the first request of web is signed')
  while (await isSigned('web'));
  t.ok(await isSigned('api'), 'api is served while web is refused')
})

t.test("one token does not fill the operator's reports", async t => {
  const clock = new FakeClock()
  const denials = new Denials({ clock, logger: silentLogger() })
  const note = (accessorId: string, from: string) =>
    denials.note({ accessorId, from, request: 'GET /' }, [{ resource: 'mesh', access: 'read' }], true)
  for (let i = 0; i < 20_000; i += 1) {
    note('of-web', `proxy-${i}`)
    denials.noteCall(`forged-${i}`, 'web', true)
  }
  note('of-api', 'host')
  denials.noteCall('job', 'api', true)
  t.ok(
    denials.list().some(each => each.accessorId === 'of-api'),
    'acl report has the denial of another token',
  )
  t.ok(
    denials.calls().some(each => each.destination === 'api'),
    'and the call to another service',
  )
  const reports = new ProxyReports(clock)
  reports.read()
  const report = { process: 'p', validMs: 10_000 } as TrafficReport
  reports.take('api', report, 1000, 'api')
  for (let i = 0; i < 200; i += 1) reports.take(`web-${i}`, report, 500_000, 'web')
  t.ok(
    reports.read().reports.some(each => each.proxy === 'api'),
    'top has the traffic of another service',
  )
})

t.test("a service's writes do not displace the operator's from the audit log", async t => {
  const { asRoot, asWeb } = await scene(t)
  await asRoot('config', { Kind: 'service-defaults', Name: 'api', Protocol: 'http' })
  const Meta = Object.fromEntries(Array.from({ length: 30 }, (_, i) => [`k${i}`, '']))
  for (let i = 0; i < 200; i += 1) {
    for (const key in Meta) Meta[key] = String(i).padEnd(500, '.')
    await asWeb('config', { Kind: 'service-defaults', Name: 'web', Meta })
  }
  const recordsOf = async (name: string) => ((await asRoot(`isthmus/audit?name=${name}&limit=1000`)).json as unknown[]).length
  t.ok((await recordsOf('web')) < 200, 'its own oldest records are dropped')
  t.equal(await recordsOf('api'), 1, "the operator's record stays")
})
