// The addresses that `share --app` accepts, and the Host that an app gets.
import t from 'tap'
import { isDeepStrictEqual } from 'node:util'
import { definitionOf } from '../../../src/agent/operations/apps/managed-services.ts'
import { appOf } from '../../../src/agent/mesh/snapshots/sidecar.ts'
import { MeshError } from '../../../src/lib/errors.ts'
import { parseAppUrl } from '../../../src/mesh/catalog/app-url.ts'
import { appHostOf, withChange } from '../../../src/mesh/catalog/managed-service.ts'
import { ProxyConfig } from '../../../src/mesh/catalog/service.ts'
import { shareApp } from '../../../src/mesh/access/share-app.ts'
import { forwardCertsMeta, omitsCerts } from '../../../src/mesh/config/forwarded-certs.ts'
import { hostForApp, hostHeaderOf, isHostHeader } from '../../../src/mesh/match/host-rewrite.ts'
import { runSeed, seeded } from '../../support/seeded.ts'

t.test('an address has a protocol, a port, and perhaps a site', async t => {
  const cases = {
    '8080': 'http localhost 8080',
    'app:8080': 'http app 8080',
    '[fd00::1]:8080/': 'http fd00::1 8080',
    'http://wiki': 'http wiki 80',
    'http://10.0.0.1': 'http 10.0.0.1 80',
    'http://wiki.corp.test:80': 'http wiki.corp.test 80',
    'HTTP://Wiki.corp.test/': 'http wiki.corp.test 80 wiki.corp.test',
    'https://wiki:443': 'http wiki 443 wiki',
    'https://wiki:8443': 'http wiki 8443 wiki:8443',
    'https://10.0.0.1': 'http 10.0.0.1 443',
    'http://db:5432': 'http db 5432',
    'postgresql://db.corp.test': 'tcp db.corp.test 5432',
    'mysql://db': 'tcp db 3306',
    'redis://db': 'tcp db 6379',
    'ssh://git': 'tcp git 22',
    'h2c://app:1': 'http2 app 1',
  }
  for (const [text, expected] of Object.entries(cases)) {
    const { protocol, host, port, site } = parseAppUrl(text)
    t.equal([protocol, host, port, site].join(' ').trim(), expected, text)
  }
})

t.test('a refusal names the remedy, and repeats no secret', async t => {
  const cases = {
    '5432': /write postgres:\/\/localhost:5432/,
    'db:27017': /write tcp:\/\/db:27017/,
    'postgres://acme:secret@db': /user or a password/,
    'postgres://db?password=secret': /database role/,
    'postgres://db/secret': /database role/,
    'https://wiki/secret': /--path/,
    'host=db password=secret': /PORT, HOST:PORT/,
    'tcp://db': /needs a port/,
    '70000': /needs a port/,
  }
  for (const [text, remedy] of Object.entries(cases)) t.throws(() => parseAppUrl(text), new RegExp(`^(?!.*secret).*${remedy.source}`), text)
})

t.test('any text is refused with a code, or parses to a URL that means the same', async t => {
  const random = seeded(runSeed)
  const pieces = ['http://', 'https://', 'ssh://', 'constructor://', 'a', 'b.c', '[::1]', ':', ':443', '080', '/', '@', '\n', 'İ', '%']
  const wrong: string[] = []
  for (let run = 0; run < 5000; run++) {
    const text = Array.from({ length: run % 5 }, () => pieces[Math.floor(random() * pieces.length)]).join('')
    let url
    try {
      url = parseAppUrl(text)
    } catch (error) {
      if (!(error instanceof MeshError)) wrong.push(text)
    }
    if (url && (!isDeepStrictEqual(parseAppUrl(url.url), url) || !isHostHeader(url.site ?? 'none'))) wrong.push(text)
  }
  t.strictSame(wrong, [])
})

/** Runs commands of the form `URL [HOST]`, and returns the Host that the app then gets from a caller who sends `asked`. */
function hostAfter(commands: string[], { asked = 'other.test', meta = {}, before = ProxyConfig.parse({}) } = {}) {
  let defaults: any = { meta }
  for (const [url, hostHeader] of commands.map(each => each.split(' '))) {
    const app = { url: url!, address: parseAppUrl(url!).host }
    const entries = { partition: 'default', defaults: () => defaults, protocol: () => 'tcp', intentions: () => undefined } as any
    ;[defaults] = shareApp(entries, { service: 'wiki', app, before }, [], { hostHeader })
    before = withChange(before, { app })
  }
  const { hostHeader, appHost, passesMeshNames } = appHostOf(before, hostHeaderOf(defaults))
  return hostHeader ?? (appHost ? hostForApp({ authority: asked } as any, appHost, passesMeshNames ? 'wiki' : undefined) : asked)
}

t.test('an app gets the host of its address, unless the operator has chosen another', async t => {
  t.equal(hostAfter(['8080']), 'localhost:8080', 'a port')
  t.equal(hostAfter(['http://a.test', 'https://b.test']), 'b.test', 'after a move to another site')
  t.equal(hostAfter(['http://a.test', 'http://b:8080']), 'b:8080', 'after a move to a port')
  t.equal(hostAfter(['http://a.test a.test', 'http://b:8080']), 'a.test', 'a given one stays, even if it equals the site')
  t.equal(hostAfter(['http://a.test ', 'http://b.test']), 'other.test', "so does the choice of the caller's Host")
  t.equal(hostAfter(['http://a.test ', 'http://b.test @default']), 'b.test', 'until it is undone')
})

t.test("only a caller's Host that leads to the same machine keeps its port", async t => {
  t.equal(hostAfter(['8080'], { asked: 'LocalHost:9000' }), 'LocalHost:9000', 'the same name')
  t.equal(hostAfter(['http://[::1]:8080'], { asked: '[::1]:9000' }), '[::1]:9000', 'the same IPv6 address')
  for (const asked of ['127.0.0.1:9000', '[::1]:9000', 'localhost.:9000', 'hr.localhost:9000', 'wiki.vendor.localhost:9000'])
    t.equal(hostAfter(['8080'], { asked }), 'localhost:9000', `${asked} keeps only its port`)
  t.equal(hostAfter(['http://app:8080'], { asked: 'localhost:9000' }), 'app:8080', 'an app on another machine')
  for (const asked of ['', 'localhost:80@hr', 'localhost:1:2', 'localhost:80,hr'])
    t.equal(hostAfter(['8080'], { asked }), 'localhost:8080', JSON.stringify(asked))
  t.equal(hostAfter(['https://a.test'], { asked: 'a.test:9000' }), 'a.test', 'a site has a fixed port')
})

t.test("@mesh passes on the service's own names, and no other", async t => {
  const own = ['Wiki.vendor.localhost:9000', 'wiki.virtual.vendor.consul', 'wiki.virtual.consul.', 'wiki.service.vendor.peer.consul:80']
  for (const asked of own) t.equal(hostAfter(['http://a.test @mesh'], { asked }), asked, asked)
  const others = ['hr.vendor.localhost', 'wiki.localhost', 'wiki.hr.vendor.localhost', 'hr.wiki.vendor.localhost', 'hr.virtual.consul']
  for (const asked of [...others, 'wiki.virtual.consul.hr.test', 'wiki.vendor.localhost:80@hr', 'wiki.hr.test'])
    t.equal(hostAfter(['http://a.test @mesh'], { asked }), 'a.test', asked)
})

t.test('a stored app gets the host of its address too', async t => {
  const before = ProxyConfig.parse({ localServiceAddress: '10.0.0.5', localServicePort: 8080 })
  t.equal(hostAfter([], { before }), '10.0.0.5:8080', 'one without a URL')
  t.equal(hostAfter([], { before, meta: { 'isthmus-derived-host': '-' } }), 'other.test', "unless it has chosen the caller's Host")
  const meta = { 'isthmus-host-header': 'a.test', 'isthmus-derived-host': 'a.test' }
  t.equal(hostAfter(['http://b.test'], { meta }), 'b.test', 'a Host that was copied from the URL follows the app')
})

t.test('no field that an earlier release reads has the port of an https app', async t => {
  const proxy = withChange(ProxyConfig.parse({ localServicePort: 80 }), { app: { url: 'https://a.test', address: 'a.test' } })
  t.equal(proxy.localServicePort, undefined, 'in the sidecar')
  t.equal(definitionOf('wiki', proxy).port, undefined, 'in the service, which is its default')
  t.has(appOf({ proxy } as any, undefined), { port: 0, tls: { port: 443 } }, 'in the snapshot')
})

t.test('only an app that got no requests before loses the certificates by default', async t => {
  const omits = (protocol: string, shared: object, { meta, forwardCerts }: { meta?: object; forwardCerts?: boolean } = {}) => {
    const entries = { partition: 'default', defaults: () => ({ meta }), protocol: () => protocol, intentions: () => undefined } as any
    const app = { url: 'http://a:1', address: 'a' }
    return omitsCerts(shareApp(entries, { service: 'wiki', app, before: undefined, ...shared }, [], { forwardCerts })[0])
  }
  const existing = { before: ProxyConfig.parse({}) }
  t.ok(omits('tcp', {}), 'a new app')
  t.ok(omits('tcp', existing), 'a tcp app that becomes HTTP')
  t.notOk(omits('http', existing), 'an existing app')
  t.notOk(omits('http', { hasOtherInstances: true }), 'a further instance of an existing service')
  t.notOk(omits('tcp', {}, { meta: { [forwardCertsMeta]: 'true' } }), 'a stored choice stays')
  t.notOk(omits('tcp', {}, { forwardCerts: true }), 'the flag keeps them')
  t.ok(omits('http', existing, { forwardCerts: false }), 'or removes them')
})
