// The imported-services entry: who may call a peer's service, which hosts lead to it, and which entries are refused.
import t from 'tap'
import { checkConfigEntry, normaliseConfigEntry } from '../../../src/mesh/validation/config-entry-check.ts'
import { parseConfigEntry } from '../../../src/mesh/config/config-entry.ts'
import type { ImportedServices } from '../../../src/mesh/config/imported-services.ts'
import { serviceOfHost } from '../../../src/mesh/names/imported-hosts.ts'
import { importedHosts, importedOrigins, importsOfCaller, mayImport } from '../../../src/mesh/authorization/imports.ts'
import { hostConflict } from '../../../src/mesh/validation/host-conflicts.ts'
import { withExceptions } from '../../../src/mesh/sharing/import-items.ts'
import { keepRestrictions, restrictionNotes } from '../../../src/mesh/validation/restrictions.ts'

function parse(fields: object): ImportedServices {
  const parsed = parseConfigEntry({ Kind: 'imported-services', ...fields })
  if (!parsed.ok) throw new Error(parsed.text)
  return normaliseConfigEntry(parsed.value) as ImportedServices
}

function entry(Name: string, ...Services: { Name: string; Callers?: string[]; Hosts?: string[]; AllowedOrigins?: string[] }[]) {
  return parse({ Name, Services })
}

void t.test('only listed pairs may call a peer that has an entry', async t => {
  const entries = [entry('west', { Name: 'api', Callers: ['billing'] }, { Name: 'kafka*', Callers: ['*'] })]
  t.ok(mayImport([], 'web', 'api', 'west'), 'without an entry, everyone may')
  t.ok(mayImport(entries, 'billing', 'API', 'west'), 'the listed caller, with any spelling of the service')
  t.notOk(mayImport(entries, 'web', 'api', 'west'), 'another caller')
  t.notOk(mayImport(entries, 'Billing', 'api', 'west'), 'another spelling of the caller')
  t.notOk(mayImport(entries, 'billing', 'api2', 'west'), 'another service')
  t.ok(mayImport(entries, 'web', 'kafka-0', 'west'), 'a prefix, for all callers')
  t.ok(mayImport(entries, 'web', 'api', 'north'), 'another peer')
  const mandatory = [...entries, entry('*')]
  t.notOk(mayImport(mandatory, 'web', 'api', 'north'), 'an empty * refuses peers without an entry')
  t.ok(mayImport(mandatory, 'billing', 'api', 'west'), 'the entry of a peer replaces *')
  t.ok(mayImport(mandatory, 'web', 'api', ''), 'local services need no import')
})

void t.test('the origins of a service are those of all imports that cover it', async t => {
  const admitting = (Name: string, origin: string) => ({ Name, AllowedOrigins: [origin] })
  const entries = [
    entry('west', admitting('api', 'https://a.example'), admitting('a*', 'https://b.example'), admitting('db', '*')),
    entry('*', admitting('api', 'https://c.example')),
  ]
  t.same(importedOrigins(entries, 'api', 'west'), ['https://a.example', 'https://b.example'], 'the entry of a peer replaces *')
  t.same(importedOrigins(entries, 'api', 'north'), ['https://c.example'], 'another peer has those of *')
  for (const origin of ['', 'a.example', 'https://a.example/path', 'https://A.example:443'])
    t.match(checkConfigEntry(entry('west', admitting('api', origin))), /not an origin as browsers send it/, `"${origin}" is refused`)
})

void t.test('an import from all peers applies beside the entry of a peer, unless an exception covers the call', async t => {
  const entries = [
    entry('acme', { Name: 'wiki', Callers: ['host'] }, { Name: 'db-own', Callers: ['host'] }),
    parse({
      Name: '*',
      Services: [{ Name: 'api', Callers: ['host'] }],
      AllPeers: [{ Name: 'db*', Callers: ['*'], AllowedOrigins: ['https://a.example'] }],
      Exceptions: [
        { Peer: 'ACME', Name: 'db-*', Callers: ['host'] },
        { Peer: 'globex', Name: '*', Callers: ['*'] },
      ],
    }),
  ]
  const cases: [caller: string, service: string, peer: string, isAllowed: boolean, what: string][] = [
    ['host', 'db', 'acme', true, 'a peer with an entry'],
    ['host', 'db', 'initech', true, 'a peer without one'],
    ['host', 'api', 'acme', false, 'the entry of a peer still replaces the Services of *'],
    ['host', 'db-2', 'acme', false, 'an exception that is narrower than the import'],
    ['web', 'db-2', 'acme', true, 'a caller that the exception does not name'],
    ['host', 'db-own', 'acme', true, "an exception does not limit the peer's own entry"],
    ['host', 'api', 'globex', false, 'an exception also applies to the Services of *'],
  ]
  for (const [caller, service, peer, isAllowed, what] of cases) {
    t.equal(mayImport(entries, caller, service, peer), isAllowed, what)
    t.equal(mayImport(importsOfCaller(entries, caller), caller, service, peer), isAllowed, `${what}, at the proxy`)
  }
  t.same(importedOrigins(entries, 'db', 'acme'), ['https://a.example'], 'its origins apply')
  t.same(importedOrigins(entries, 'db-own', 'acme'), [], 'except where it is closed for host')
  t.match(checkConfigEntry(parse({ Name: 'acme', AllPeers: [{ Name: 'db' }] })), /belong in the entry whose Name is "\*"/)
  t.match(checkConfigEntry(parse({ Name: '*', Exceptions: [{ Peer: 'acme', Name: 'db' }] })), /Callers is required/)
  t.match(checkConfigEntry(parse({ Name: '*', Exceptions: [{ Peer: '*', Name: 'db', Callers: ['*'] }] })), /the name of one peer/)
})

void t.test('an exception is added only where an import from all peers covers the call, and a write keeps it', async t => {
  const AllPeers = [
    { Name: 'db*', Callers: ['host'] },
    { Name: 'api', Callers: ['web'] },
  ]
  const common = parse({ Name: '*', AllPeers })
  const excepted = (services: string[], callers?: string[]) => withExceptions(common, { peer: 'acme', services, callers }).exceptions
  t.same(excepted(['db1']), [{ peer: 'acme', name: 'db1', callers: ['*'] }], 'one service')
  t.same(excepted([], ['web']), [{ peer: 'acme', name: 'api', callers: ['web'] }], 'all services of one caller')
  t.equal(excepted(['*']), undefined, "withdrawing a peer's own wildcard leaves narrower imports alone")
  const stored = withExceptions(common, { peer: 'acme', services: [] })
  t.equal(withExceptions(stored, { peer: 'acme', services: ['db1'], callers: ['host'] }), stored, 'a covered exception is not added')

  const dropping = entry('*')
  t.strictSame(keepRestrictions(stored, dropping), { ...dropping, exceptions: stored.exceptions }, 'only the exceptions are kept')
  t.match(restrictionNotes(stored, dropping), ['keeps the exception of db*@acme; to remove that, write Exceptions = []'])
  t.strictSame(keepRestrictions(stored, parse({ Name: '*', Exceptions: [] })), dropping, 'an empty list removes them')
})

void t.test('a decision does not read the entries and exceptions of all peers', async t => {
  const peers = Array.from({ length: 1000 }, (_, i) => `p${i}`)
  let reads = 0
  const counted = <T extends object>(item: T) => new Proxy(item, { get: (target, key) => ((reads += 1), Reflect.get(target, key)) })
  const exceptions = peers.filter((_, i) => i % 2 === 0).map(peer => counted({ peer, name: 'db', callers: ['*'] }))
  const common = { name: '*', services: [], allPeers: [{ name: 'db', callers: ['host'] }], exceptions }
  const entries = [...peers.map(name => counted({ name, services: [] })), common]
  t.equal(peers.filter(peer => mayImport(entries, 'host', 'db', peer)).length, 500)
  t.ok(reads < 20 * peers.length, `${reads} reads`)
})

void t.test('a host leads to one service', async t => {
  const hosts = importedHosts([
    entry(
      'west',
      { Name: 'kafka*', Hosts: ['{service}.West.example.'] },
      { Name: 'api', Hosts: ['kafka-ui.west.example', '{service}.w.example'] },
    ),
  ])
  t.same(serviceOfHost(hosts, 'Kafka-0.west.example.'), { service: 'kafka-0', peer: 'west', isPattern: true }, 'by a pattern')
  t.same(serviceOfHost(hosts, 'kafka-ui.west.example'), { service: 'api', peer: 'west', isPattern: false }, 'an exact host wins')
  t.same(serviceOfHost(hosts, 'api.w.example'), { service: 'api', peer: 'west', isPattern: false }, 'a pattern for one service is exact')
  for (const host of ['www.west.example', 'kafka.a.west.example', 'west.example', 'db.w.example'])
    t.equal(serviceOfHost(hosts, host), undefined, `${host} is not imported`)
})

void t.test('hosts that could capture other traffic are refused', async t => {
  const cases: [service: string, host: string, problem: RegExp][] = [
    ['*', '{service}.com', /capture any domain under com/],
    ['*', '{service}.co.uk', /capture any domain under co\.uk/],
    ['*', '{service}', /whole first label/],
    ['*', 'a.{service}.example', /whole first label/],
    ['*', '*.west.example', /whole first label/],
    ['kafka*', 'kafka.west.example', /use a pattern/],
    ['api', '10.0.0.1', /IP address/],
    ['api', '0x7f000001', /IP address/],
    ['api', '::1', /IP address/],
    ['api', 'api.virtual.consul', /reserved/],
    ['api', 'localhost', /reserved/],
    ['api', 'https://api.example:443', /without a scheme/],
    ['a.b', '{service}.west.example', /one DNS label/],
  ]
  for (const [Name, host, problem] of cases) t.match(checkConfigEntry(entry('west', { Name, Hosts: [host] })), problem, host)
  t.match(checkConfigEntry(entry('*', { Name: 'api', Hosts: ['api.example'] })), /leads to one peer/, 'a host for all peers')
  t.match(checkConfigEntry(entry('west', { Name: 'a*b' })), /only at the end/, 'a wildcard inside a name')
  t.match(checkConfigEntry(entry('west', { Name: 'api', Callers: ['web*'] })), /one local service/, 'a partial caller')
  t.equal(checkConfigEntry(entry('west', { Name: '*', Hosts: ['{service}.west.example'] })), undefined, 'a pattern under a domain')
})

void t.test('a host with two meanings is refused', async t => {
  const pattern = (peer: string, Name: string) => entry(peer, { Name, Hosts: ['{service}.x.example'] })
  t.match(hostConflict([pattern('west', 'api'), pattern('north', 'api')], []), /api@west and api@north/, 'the same host')
  t.match(hostConflict([pattern('west', 'k*'), pattern('north', 'kafka*')], []), /listed for both/, 'overlapping patterns')
  t.equal(hostConflict([pattern('west', 'db*'), pattern('north', 'kafka*')], []), undefined, 'disjoint patterns')
  t.match(
    hostConflict([pattern('west', '*')], [{ name: 'pay', destination: { addresses: ['Pay.x.example'] } } as any]),
    /service-defaults\/pay/,
    'a Destination',
  )
})
