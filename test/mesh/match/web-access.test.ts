// Which requests an imported port takes for those of a foreign web page.
import t from 'tap'
import { foreignOrigin, hasLocalCookies, isOthersSite } from '../../../src/mesh/match/web-access.ts'
import { parseMeshName } from '../../../src/mesh/plan/mesh-names.ts'

const access = { origins: ['https://app.example'], hosts: ['api.vendor.example'] }
const browser = { 'user-agent': 'Mozilla/5.0' }
const link = { 'sec-fetch-site': 'cross-site', 'sec-fetch-mode': 'navigate', 'sec-fetch-dest': 'document' }

const importedHosts = [{ host: 'wiki.globex.example', peer: 'globex', service: 'wiki' }]

/** The request calls the vendor, on a host that has these ports. */
function among(ports: Record<number, string>) {
  const sites = {
    peers: new Set(['vendor', 'globex']),
    ports: new Map(Object.entries(ports).map(([port, peer]) => [Number(port), [peer]])),
    peerOfName: (name: string) => parseMeshName(name, { datacenter: 'own', importedHosts })?.peer,
  }
  return { peer: 'vendor', sites: () => sites }
}
const withGlobex = among({ 9000: 'vendor', 9001: 'vendor', 9002: 'globex', 80: 'globex' })

function verdict({ method = 'GET', path = '/', ...headers }: Record<string, string>, given = access, called = withGlobex) {
  return foreignOrigin({ method, path, get: name => ({ host: 'localhost:9000', ...headers })[name] }, given, called)
}

const atName = { ...browser, host: 'api.virtual.vendor.consul' }
const hiddenPost = { method: 'POST', origin: 'null', 'sec-fetch-site': 'same-site' }
const prefetch = { ...link, 'sec-fetch-site': 'none', 'sec-purpose': 'prefetch' }

t.test('programs, links and own pages pass', async t => {
  const cases = {
    'curl under any name': { host: 'other.example', method: 'POST' },
    "Node's fetch": { host: 'other.example', 'sec-fetch-mode': 'cors', 'accept-language': '*', 'accept-encoding': 'gzip' },
    PowerShell: { host: 'other.example', 'user-agent': 'Mozilla/5.0 (Linux) PowerShell/7.4' },
    'a link': link,
    'a development server': { method: 'POST', origin: 'http://127.0.0.1:5173', 'sec-fetch-site': 'cross-site' },
    'its image': { referer: 'http://[::1]:5173/a', 'sec-fetch-site': 'cross-site' },
    'an own form without a referrer': { method: 'POST', origin: 'null', 'sec-fetch-site': 'same-origin' },
    'a name of --host': { ...browser, method: 'POST', host: 'api.vendor.example:9000', origin: 'http://api.vendor.example:9000' },
    'an allowed origin': { method: 'POST', origin: 'https://app.example' },
    'its name, behind a reverse proxy': { ...browser, host: 'app.example' },
    "an image of a reverse proxy's own site": { ...browser, referer: 'http://intranet.example/' },
    'a page of another port of the partner': { method: 'POST', origin: 'http://localhost:9001', 'sec-fetch-site': 'same-site' },
    "a hidden page of the partner's own site": { ...hiddenPost, host: 'api.vendor.localhost:9000' },
    'a page of another name of the partner': { ...atName, method: 'POST', origin: 'http://web.virtual.vendor.consul' },
    'a link to a name': { ...atName, referer: 'http://news.example/', 'upgrade-insecure-requests': '1' },
    'a program at a virtual address': { host: '240.0.0.1', method: 'POST' },
    'a prefetch of an own page': { ...prefetch, referer: 'http://localhost:9000/' },
  }
  for (const [name, request] of Object.entries(cases)) t.equal(verdict(request), undefined, name)
  t.equal(verdict(hiddenPost, access, among({ 9000: 'vendor' })), undefined, 'a hidden page on loopback, if no other partner has a port')
})

t.test('a foreign page is refused, and passes once its origin is allowed', async t => {
  const cases = {
    'a form': { ...link, method: 'POST', origin: 'https://news.example' },
    'a WebSocket': { origin: 'https://news.example', upgrade: 'websocket' },
    'a frame': { ...link, 'sec-fetch-dest': 'iframe', referer: 'https://news.example/a' },
    'a sandboxed frame': { method: 'POST', origin: 'null' },
    'another scheme': { origin: 'http://app.example' },
    'a lookalike': { origin: 'http://127.0.0.1.news.example' },
    'a rebound name': { ...browser, host: 'localhost.news.example:9000' },
    'with a replaced User-Agent': { host: 'news.example', 'user-agent': 'curl', 'accept-language': '*', 'accept-encoding': 'gzip' },
    'the wildcard address': { ...browser, host: '0.0.0.0:9000' },
    "another partner's port": { method: 'POST', origin: 'http://localhost:9002', 'sec-fetch-site': 'same-site' },
    'that port at another address': { method: 'POST', origin: 'http://[::1]:9002', 'sec-fetch-site': 'cross-site' },
    "that port under the called partner's name": { method: 'POST', origin: 'http://web.vendor.localhost:9002' },
    'port 80, which an origin leaves out': { method: 'POST', origin: 'http://localhost' },
    'a partner whose port is closed': { method: 'POST', origin: 'http://web.globex.localhost:9003' },
    "another partner's name": { method: 'POST', origin: 'http://wiki.virtual.globex.consul' },
    'a hidden page on loopback': hiddenPost,
    'its image': { 'sec-fetch-site': 'same-site', 'sec-fetch-mode': 'no-cors' },
    "a partner's image without Fetch Metadata": { ...browser, referer: 'http://localhost:9002/' },
    'an image from a name': { ...atName, referer: 'http://wiki.globex.example/' },
    'a hidden form to a name': { ...atName, method: 'POST', origin: 'null' },
    'a browser at a virtual address': { ...browser, host: '240.0.0.1' },
    'a prefetch': prefetch,
    'a prefetched link': { ...link, 'sec-purpose': 'prefetch;prerender', referer: 'https://news.example/' },
    'a prefetch of a name': { ...atName, purpose: 'prefetch', 'upgrade-insecure-requests': '1' },
  }
  for (const [name, request] of Object.entries(cases)) {
    t.type(verdict(request), 'string', name)
    t.equal(verdict(request, { origins: [verdict(request) || '*'], hosts: [] }), undefined, `${name}, once allowed`)
  }
})

t.test("a Host that would carry another partner's cookies is recognized", async t => {
  for (const host of ['web.globex.localhost:9000', 'globex.localhost', 'a.b.GLOBEX.localhost.:9000', 'wiki.globex.example:9000'])
    t.ok(isOthersSite(host, withGlobex), host)
  for (const host of ['localhost:9000', 'globex.vendor.localhost:9000', 'app.dev.localhost:9000', 'wiki.globex.example:8443'])
    t.notOk(isOthersSite(host, withGlobex), `not ${host}`)
})

t.test('an admitted path opens only the form posts that replace the window', async t => {
  const given = { ...access, origins: ['form-post:/callback'] }
  const form = { method: 'POST', path: '/callback', origin: 'null', 'content-type': 'application/x-www-form-urlencoded' }
  const login = { ...link, ...form }
  t.equal(verdict(login), '', 'the login is refused without the path')
  t.equal(verdict(login, given), undefined, 'and passes with it')
  t.equal(verdict({ ...atName, ...form, 'upgrade-insecure-requests': '1' }, given), undefined, 'also without Fetch Metadata')
  const others = {
    'another path': { ...login, path: '/callback/../admin' },
    'another method': { ...login, method: 'PUT' },
    'a script': { ...login, 'sec-fetch-mode': 'no-cors', 'sec-fetch-dest': 'empty' },
    'a script without Fetch Metadata': { ...atName, ...form },
    'a frame': { ...login, 'sec-fetch-dest': 'iframe' },
    'a form that imitates JSON': { ...login, 'content-type': 'text/plain' },
    'a rebound host name': { ...login, host: 'news.example:9000' },
  }
  for (const [name, request] of Object.entries(others)) t.not(verdict(request, given), undefined, name)
})

t.test("only a browser's cookies at a bare loopback name may be those of local apps", async t => {
  const has = (headers: Record<string, string | undefined>) =>
    hasLocalCookies({ method: 'GET', path: '/', get: name => ({ host: 'localhost:9000', cookie: 'a=1', ...headers })[name] })
  for (const host of ['localhost:9000', 'localhost.:9000', '127.0.0.1:9000', '[::1]:9000']) t.ok(has({ ...link, host }), host)
  t.notOk(has({ ...link, host: 'api.vendor.localhost:9000' }), "the partner's own name")
  t.notOk(has({ ...link, cookie: undefined }), 'a browser without cookies')
  t.notOk(has({ origin: 'http://localhost:9000' }), 'a program that sends an Origin')
})
