// During a rolling update, no entry is stored that a server of an earlier release would misread.
import t from 'tap'
import { ConfigEntries } from '../../../../src/agent/state/catalog/entries/config-entries.ts'
import { newerFieldProblem } from '../../../../src/agent/state/catalog/entries/newer-fields.ts'
import { parseConfigEntry, ServiceDefaults } from '../../../../src/mesh/config/config-entry.ts'
import { ImportedServices } from '../../../../src/mesh/config/imported-services.ts'
import { ServiceIntentions } from '../../../../src/mesh/config/intention-entry.ts'
import { catalogScene } from '../../../support/scenes/catalog-scene.ts'
import { Catalog } from '../../../../src/agent/state/catalog/catalog.ts'
import { NodeService } from '../../../../src/mesh/catalog/service.ts'
import { entryOf } from '../../../support/chain-entries.ts'

t.test('IgnoreCase is refused until all servers know it', async t => {
  const scene = await catalogScene()
  t.teardown(() => scene.close())
  const older = ['b']
  const entries = new ConfigEntries({ ...scene, datacenter: 'dc1', olderServers: () => older })
  const write = (ignoreCase: boolean) => {
    const permissions = [{ action: 'deny', http: { header: [{ name: 'a', exact: 'b', ignoreCase }] } }]
    return entries.write(ServiceIntentions.parse({ kind: 'service-intentions', name: 'api', sources: [{ name: 'web', permissions }] }))
  }
  await entries.write(ServiceDefaults.parse({ kind: 'service-defaults', name: 'api', protocol: 'http' }))
  t.ok(await write(false))
  await t.rejects(write(true), /servers b would misread IgnoreCase/)
  older.pop()
  t.ok(await write(true))
})

t.test('imported-services is refused until all servers enforce it, and a host has one meaning', async t => {
  const scene = await catalogScene()
  t.teardown(() => scene.close())
  const older = ['b']
  const entries = new ConfigEntries({ ...scene, datacenter: 'dc1', olderServers: format => (format > 5 ? older : []) })
  const write = (name: string, host: string) =>
    entries.write(ImportedServices.parse({ kind: 'imported-services', name, services: [{ name: 'api', hosts: [host] }] }))
  const destination = (host: string) =>
    entries.write(ServiceDefaults.parse({ kind: 'service-defaults', name: 'pay', destination: { addresses: [host], port: 443 } }))
  await t.rejects(write('west', 'api.example'), /servers b would not enforce imported-services/)
  older.pop()
  t.ok(await write('west', 'api.example'), 'it is stored once they are updated')
  await t.rejects(write('north', 'API.example'), /api@west and api@north/, 'another peer cannot have the host')
  await t.rejects(destination('api.example'), /imported-services\/west/, 'nor can a Destination')
  await destination('pay.example')
  await t.rejects(write('west', 'pay.example'), /service-defaults\/pay/, 'an import cannot have the host of a Destination')
})

t.test('the fields of imports that format 8 would drop wait for its servers', async t => {
  const problem = (fields: object) =>
    newerFieldProblem(ImportedServices.parse({ kind: 'imported-services', name: '*', ...fields }), format => (format > 8 ? ['b'] : []))
  t.match(problem({ services: [{ name: 'db', allowedOrigins: ['*'] }] }), /AllowedOrigins/)
  t.match(problem({ allPeers: [{ name: 'db' }] }), /AllPeers/)
  t.match(problem({ exceptions: [{ peer: 'acme', name: 'db' }] }), /Exceptions/)
  t.equal(problem({ services: [{ name: 'db', allowedOrigins: [] }], exceptions: [] }), undefined, 'empty lists do not')
})

t.test('each newer field is named in the refusal', async t => {
  const source = (fields: object) => ({ Kind: 'service-intentions', Sources: [{ Name: 'web', ...fields }] })
  const header = (fields: object) => source({ Permissions: [{ HTTP: { Header: [{ Name: 'a', ...fields }] } }] })
  const router = (route: object) => ({ Kind: 'service-router', Routes: [route] })
  const cases: [field: string, entry: object][] = [
    ['Contains', header({ Contains: 'b' })],
    ['IgnoreCase', header({ Exact: 'b', IgnoreCase: true })],
    ['ExpiresAt', source({ ExpiresAt: '2030-01-01T00:00:00Z' })],
    ['RequestsPerSecond', source({ Limits: { RequestsPerSecond: 1 } })],
    ['CaseInsensitive', router({ Match: { HTTP: { PathPrefix: '/a', CaseInsensitive: true } } })],
    ['DisableAutoHostRewrite', { Kind: 'terminating-gateway', Services: [{ Name: 'db', DisableAutoHostRewrite: true }] }],
    ['RequestNormalization', { Kind: 'mesh', HTTP: { Incoming: { RequestNormalization: { MergeSlashes: true } } } }],
    ['PeerLimits', { Kind: 'mesh', PeerLimits: [{ Peer: 'east', RequestsPerSecond: 1 }] }],
    ['RateLimits', { Kind: 'service-defaults', RateLimits: { InstanceLevel: { RequestsPerSecond: 1 } } }],
    ['RequestTimeout', { Kind: 'service-resolver', RequestTimeout: '-1s' }],
    ['RequestTimeout', { Kind: 'http-route', Rules: [{ Services: [{ Filters: { TimeoutFilter: { RequestTimeout: '-1s' } } }] }] }],
    ['IdleTimeout', router({ Destination: { IdleTimeout: '-1s' } })],
    ['ConnectTimeout', { Kind: 'service-defaults', UpstreamConfig: { Defaults: { ConnectTimeoutMs: -1 } } }],
    ['LocalConnectTimeout', { Kind: 'service-defaults', LocalConnectTimeoutMs: -1 }],
    ['LocalRequestTimeout', { Kind: 'service-defaults', LocalRequestTimeoutMs: -1 }],
  ]
  const problemOf = (entry: object, serverFormat: number) => {
    const parsed = parseConfigEntry(entry)
    if (!parsed.ok) throw new Error(parsed.text)
    return newerFieldProblem(parsed.value, format => (format > serverFormat ? ['b'] : []))
  }
  for (const [field, entry] of cases) {
    t.equal(problemOf(entry, 4), `the servers b would misread ${field}; update them first`, `${field} is refused beside format 4`)
    t.equal(problemOf(entry, 5), undefined, `${field} is accepted beside format 5`)
  }
  t.equal(problemOf({ Kind: 'proxy-defaults', Config: { contains: 'a' } }, 4), undefined, 'a key of an opaque Config is not a field')
})

t.test('sameness groups and locality settings wait for the servers of format 9', async t => {
  const entries = {
    'a group': { Kind: 'sameness-group', Name: 'eu' },
    'an intention': { Kind: 'service-intentions', Sources: [{ Name: 'web', SamenessGroup: 'eu' }] },
    'an export': { Kind: 'exported-services', Services: [{ Name: 'api', Consumers: [{ SamenessGroup: 'eu' }] }] },
    'a redirect': { Kind: 'service-resolver', Redirect: { SamenessGroup: 'eu' } },
    'a failover policy': { Kind: 'service-resolver', Failover: { '*': { Service: 'b', Policy: { Mode: 'order-by-locality' } } } },
    PrioritizeByLocality: { Kind: 'proxy-defaults', PrioritizeByLocality: { Mode: 'failover' } },
  }
  for (const [what, entry] of Object.entries(entries))
    t.match(
      newerFieldProblem(entryOf(entry), format => (format > 9 ? ['b'] : [])),
      /^the servers b would misread /,
      what,
    )
})

t.test('the source address host is refused until all servers know it', async t => {
  const scene = await catalogScene()
  t.teardown(() => scene.close())
  const older = ['b']
  const options = { ...scene, datacenter: 'dc1', olderServers: (format: number) => (format > 6 ? older : []) }
  const proxy = { destinationServiceName: 'db', config: { isthmus_source_address: 'host' } }
  const service = NodeService.parse({ kind: 'connect-proxy', id: 'db-proxy', service: 'db-proxy', port: 1, proxy })
  const register = () => new Catalog(options).register({ node: 'a', address: '127.0.0.1', service })
  const write = (value: string) =>
    new ConfigEntries(options).write(
      ServiceDefaults.parse({ kind: 'service-defaults', name: 'db', meta: { 'isthmus-source-address': value } }),
    )
  await t.rejects(register(), /servers b would misread the source address/, 'in a registration')
  await t.rejects(write('host'), /servers b would misread the source address/, 'in service-defaults')
  older.pop()
  await t.resolves(Promise.all([register(), write('host')]), 'both are stored after the update')
  await t.rejects(write('hots'), /not an IPv4 loopback address or "host"/, 'a mistyped value does not mean 127.0.0.1')
})
