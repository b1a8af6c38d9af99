// Apps and imported ports at client agents: one of the vendor, whose cluster has ACLs, and one of acme. test/e2e/up.test.ts has them at servers.
import { randomBytes, X509Certificate } from 'node:crypto'
import { once } from 'node:events'
import { writeFileSync } from 'node:fs'
import { createServer, type RequestListener } from 'node:http'
import { createServer as createTlsServer } from 'node:https'
import { connect, createServer as createTcpServer, type Server } from 'node:net'
import { join } from 'node:path'
import t from 'tap'
import { connectError } from '../../../src/cli/poll.ts'
import { isthmus } from '../../cli/harness.ts'
import { freePorts } from '../../support/free-ports.ts'
import { needsLoopback, needsProc } from '../../support/needs.ts'
import { issue } from '../../support/partner-pki.ts'
import { call, ClusterProcess, until } from '../../support/processes.ts'
import { rootToken } from '../../support/scenes/shared-host.ts'
import { exchange } from '../../support/scenes/two-clusters.ts'
import { temporaryDirectory } from '../../support/temporary-directory.ts'
import { crashesOnCurves } from '../../../src/lib/tls/crashing-nodes.ts'

t.setTimeout(600_000)

async function startCluster(name: string, acl?: object) {
  const encrypt = randomBytes(32).toString('base64')
  const tokens = { default: rootToken, agent: rootToken }
  const server = await ClusterProcess.startInsecure(name, {
    encrypt,
    acl: acl && { ...acl, tokens: { ...tokens, initial_management: rootToken } },
  })
  const retry_join = [`127.0.0.1:${server.ports.server}`]
  const client = await ClusterProcess.startInsecure(name, {
    node_name: 'client',
    server: false,
    encrypt,
    retry_join,
    acl: acl && { ...acl, tokens },
  })
  t.teardown(() => Promise.all([client.stop(), server.stop()]))
  const sidecars = await client.proxy('all', 'sidecar', '--all')
  const run = (line: string, at = client) => isthmus(line.split(' '), { env: { ISTHMUS_HTTP_ADDR: `127.0.0.1:${at.ports.http}` } })
  return { server, client, sidecars, run }
}

async function listen(server: Server, port?: number, host = '127.0.0.1'): Promise<number> {
  port ??= (await freePorts(1))[0]!
  server.on('connection', socket => socket.on('error', () => {}).unref())
  await once(server.listen(port, host).unref(), 'listening')
  return port
}

const reached = new Set<string>()
const appNamed =
  (app: string): RequestListener =>
  ({ url, headers }, response) => {
    reached.add(`${app} ${url}`)
    if (url === '/v1/refused') response.statusCode = 400
    response.setHeader('location', `https://${headers.host}/next`)
    response.setHeader('set-cookie', ['session=1; Domain=localhost; Secure; HttpOnly', 'box=2; Domain=127.0.0.1'])
    setTimeout(() => response.end(JSON.stringify({ app, ...headers })), url === '/slow' ? 17_000 : 0)
  }

const [vendor, acme] = await Promise.all([startCluster('vendor', { enabled: true, default_policy: 'deny' }), startCluster('acme')])
const [gatewayPort, apiPort, wikiPort, dbPort, sparePort] = (await freePorts(5)) as [number, number, number, number, number]
const gateway = await vendor.server.proxy('gateway', 'gateway', '--address', `127.0.0.1:${gatewayPort}`)
const token = (await vendor.server.api('POST', '/v1/peering/token', { PeerName: 'globex' })).json as object
await acme.server.api('POST', '/v1/peering/establish', { PeerName: 'vendor', ...token })

const root = issue('root', { isCa: true })
const certificate = issue('wiki', { issuer: root, names: ['localhost'] })
const [factory, replaced] = [issue('factory'), issue('factory')]
const [caFile, factoryFile, replacedFile] = [root, factory, replaced].map(({ cert, key }) => {
  const path = join(temporaryDirectory('apps'), 'ca.pem')
  writeFileSync(path, `${key}\n${cert}`)
  return path
})
const [oldApp, newApp] = [await listen(createServer(appNamed('old'))), await listen(createServer(appNamed('new')))]
const tlsServer = createTlsServer({ cert: certificate.cert, key: certificate.key }, appNamed('tls'))
const tlsApp = await listen(tlsServer)

const firstSidecarPort = vendor.client.ports.server + 1
if (!needsProc()) await listen(createTcpServer(), firstSidecarPort)

const share = (words: string) => vendor.run(`share ${words} --with globex --source-address 127.0.0.1`)
const answers = (port: number, status: number, path = '/') =>
  until(`${path} gets ${status}`, async () => (await call(port, path)).status === status)
const refused = (stderr: RegExp) => ({ code: 1, stderr })
const registrations = async ({ client }: typeof acme) => (await client.api('GET', '/v1/agent/services')).text
let slowCall: ReturnType<typeof call>

await t.test('a refusal and a dry run leave nothing', async t => {
  const ssh = await listen(createTcpServer(socket => socket.resume().write('SSH-2.0-test\r\n')))
  const demanding = await listen(createTlsServer({ cert: factory.cert, key: factory.key, requestCert: true }))
  const derFile = join(temporaryDirectory('apps'), 'app.cer')
  writeFileSync(derFile, new X509Certificate(factory.cert).raw)
  const cases = {
    [`${oldApp} --path v1`]: /must begin with \//,
    [`${oldApp} --path /ui,/api`]: /would be one path/,
    [`https://localhost:${tlsApp} --app-ca ${derFile}`]: /-inform der/,
    [`${tlsApp}`]: /speaks TLS.*Write https:/,
    [`${ssh}`]: /speaks SSH.*Write ssh:/,
    [`https://localhost:${oldApp}`]: /without TLS.*Write http:/,
    [`https://localhost:${tlsApp}`]: /certificate is refused: unable to .*--app-ca/,
    [`https://localhost:${tlsApp} --app-ca ${factoryFile}`]: new RegExp(`DNS:localhost.*${certificate.fingerprint}.*pin this`),
    [`https://127.0.0.1:${tlsApp} --app-ca ${caFile}`]: /not valid for 127.0.0.1.*--app-server-name/,
    [`https://localhost:${tlsApp} --app-ca ${caFile} --app-server-name wiki.example`]: /not valid for wiki.example/,
    [`https://localhost:${demanding} --app-ca ${factoryFile}`]: /demands a client certificate.*tcp:/,
    [`${oldApp} --app-server-name wiki.example`]: /needs an app at an https:/,
    [`${vendor.client.ports.http}`]: /belongs to isthmus/,
    'postgres://acme:secret@localhost': /^(?!.*secret).*password/s,
  }
  for (const [words, error] of Object.entries(cases)) t.match(await share(`api --app ${words}`), refused(error), words)
  t.match(await share(`api --app ${oldApp} --dry-run`), { code: 0, stdout: /^\+ app api: http:.*Dry run/s })
  t.match(await acme.run(`import api@vendor --listen ${apiPort} --host 10.0.0.1`), refused(/is an IP address/))
  t.match(await acme.run(`import api@vendor --listen ${apiPort} --dry-run`), { code: 0, stdout: /\+ 127.0.0.1:\d+ leads to api@vendor/ })
  for (const cluster of [vendor, acme]) {
    t.equal((await registrations(cluster)).trim(), '{}', 'no registration')
    t.strictSame((await cluster.server.api('GET', '/v1/config/')).json, [], 'no config entry')
  }
})

await t.test('sharing needs each permission of the separate writes', async t => {
  const needed = ['mesh = "write"', 'service "api" { policy = "write" }', 'service "api-sidecar-proxy" { policy = "write" }']
  const put = async (Name: string, rules: string[]) => {
    await vendor.server.api('PUT', '/v1/acl/policy', { Name, Rules: rules.join('\n') })
    const { SecretID } = (await vendor.server.api('PUT', '/v1/acl/token', { Policies: [{ Name }] })).json as any
    const body = { Name: 'api', URL: String(oldApp), Callers: ['host@globex'], SourceAddress: '127.0.0.1' }
    return (await call(vendor.client.ports.http, '/v1/isthmus/apps', { method: 'PUT', body, headers: { 'x-consul-token': SecretID } }))
      .status
  }
  reached.clear()
  t.equal(await put('no-intentions', needed), 403, 'without intentions:write')
  const all = needed.with(1, 'service "api" { policy = "write" intentions = "write" }')
  for (const [at, rule] of all.entries()) t.equal(await put(`lacks-${at}`, all.toSpliced(at, 1)), 403, `without ${rule}`)
  t.equal(reached.size, 0, 'a refused caller cannot probe the app')
  t.equal(await put('all', all), 200)
  t.equal((await vendor.client.api('PUT', '/v1/internal/isthmus/app', {}, true)).status, 400, 'the checks of the host cannot be skipped')
})

await t.test('concurrent commands lose nothing', async t => {
  await until('acme knows the share', async () => (await acme.run('import')).stdout.includes('api@vendor'))
  const ports = Object.entries({ api: apiPort, wiki: wikiPort, db: dbPort })
  const results = await Promise.all(ports.map(([name, port]) => acme.run(`import ${name}@vendor --listen ${port}`)))
  t.strictSame(
    results.map(each => each.code),
    [0, 0, 0],
  )
  for (const [name, port] of ports) t.equal(await connectError({ host: '127.0.0.1', port }), undefined, `the port of ${name} is open`)
  await answers(apiPort, 200)
  slowCall = call(apiPort, '/slow', { timeoutMs: 120_000 })
})

await t.test('a port refuses a browser that sends the cookies of localhost, until the advised import', async t => {
  const browse = (host: string) => call(apiPort, '/', { headers: { host, cookie: 'local=secret', 'sec-fetch-site': 'none' } })
  const page = await browse(`localhost:${apiPort}`)
  t.match(page, { status: 403, headers: { 'content-type': 'text/html' }, text: `href="http://api.vendor.localhost:${apiPort}/"` })
  const atOwnName = await browse(`api.vendor.localhost:${apiPort}`)
  t.match(atOwnName.json, { host: `localhost:${apiPort}`, cookie: 'local=secret' }, 'the linked address passes, with its port')
  t.equal(atOwnName.headers.location, `https://api.vendor.localhost:${apiPort}/next`, 'and a redirect leads back to it')
  await acme.run(/<code>isthmus (import .*?)<\/code>/.exec(page.text)![1]!)
  t.equal((await browse(`localhost:${apiPort}`)).status, 200, 'the opt-out works')
  await acme.run('import api@vendor --allow-origin=')
})

await t.test('a port refuses foreign web pages', async t => {
  const post = () => call(apiPort, '/', { method: 'POST', headers: { origin: 'https://news.example' } })
  t.match(await post(), { status: 403, text: '--allow-origin https://news.example' })
  t.equal((await fetch(`http://localhost:${apiPort}/`, { method: 'POST' })).status, 200, "Node's fetch passes")
  await acme.run(`import api@vendor --listen ${apiPort} --allow-origin https://news.example --host api.vendor.example`)
  await acme.run(`import api@vendor --listen ${apiPort}`)
  t.equal((await post()).status, 200, 'an allowed site passes, also after a repeated import')
  const headers = { host: 'api.vendor.example', 'user-agent': 'Mozilla/5.0' }
  t.match((await call(apiPort, '/', { headers })).json, { 'x-isthmus-partner': 'globex' }, 'and so does --host')
})

await t.test("an app gets the caller's Host header only if the operator allows that", async t => {
  const headers = { host: 'hr.example', 'x-forwarded-host': 'hr.example', 'x.forwarded_host': 'hr.example' }
  const other = await call(apiPort, '/', { headers })
  t.has(other.json, { host: `localhost:${oldApp}` }, 'the app gets the host of its address')
  t.notMatch(other.text, 'hr.example', 'no forwarding header names the other site')
  t.equal(other.headers.location, 'https://hr.example/next', "a redirect leads back to the caller's host")
  const own = { host: `localhost:${apiPort}` }
  t.has((await call(apiPort, '/', { headers: own })).json, own, 'the same name keeps its port')
  t.notMatch((await call(apiPort, 'http://hr.example/', { headers: own })).text, 'hr.example', 'an absolute target chooses no site')
  const choose = (value: string) =>
    vendor.client.api('PUT', '/v1/isthmus/shares', { Services: ['api'], Callers: ['host@globex'], HostHeader: value })
  const gets = (host: string) =>
    until(`the app gets ${host}`, async () => (await call(apiPort, '/', { headers })).text.includes(`"host":"${host}"`))
  t.match((await choose('')).text, 'Host header as the caller sends it', 'the diff shows the choice')
  await gets('hr.example')
  await choose('@mesh')
  await gets(`localhost:${oldApp}`)
  const name = { host: 'api.vendor.localhost:9000' }
  t.has((await call(apiPort, '/', { headers: name })).json, name, "@mesh passes on the service's own name")
  await choose('@default')
  await gets(`localhost:${oldApp}`)
})

await t.test('the refusal of a login by form post advises a command that admits it', async t => {
  const navigation = { 'sec-fetch-site': 'cross-site', 'sec-fetch-mode': 'navigate', 'sec-fetch-dest': 'document' }
  const headers = { ...navigation, origin: 'null', 'content-type': 'application/x-www-form-urlencoded' }
  const post = (path: string) => call(apiPort, path, { method: 'POST', headers })
  const [, advice] = /with: (.*)/.exec((await post('/sso/callback?from=idp')).text)!
  t.equal(advice, '--allow-form-post /sso/callback')
  t.match(await acme.run(`import api@vendor ${advice}`), { code: 0, stdout: 'form posts of all sites to /sso/callback may call' })
  t.equal((await post('/sso/callback?from=idp')).status, 200, 'the login passes')
  t.equal((await post('/admin')).status, 403, 'another path stays closed')
  await acme.run(`import api@vendor --listen ${apiPort} --allow-form-post /of-port`)
  t.match((await acme.run('status')).stdout, /form posts of all sites to .*\/of-port/, 'status also names those of a port')
  await acme.run(`import api@vendor --listen ${apiPort} --allow-origin=`)
  t.match(await acme.run('import api@vendor --allow-form-post /sso/*'), { code: 1, stderr: 'one exact path' })
  await acme.run('import api@vendor --allow-origin=')
  t.equal((await post('/sso/callback')).status, 403, 'the path is removed with the origins')
})

await t.test("Node's fetch is not refused as a web page, even under a name that is not loopback", async t => {
  t.equal((await fetch(`http://0.0.0.0:${apiPort}/`)).status, 200)
})

await t.test('check names the Node to install only if this one crashes on certificates', async t => {
  t.equal((await acme.run('check')).stdout.includes('install Node 26.15.1'), crashesOnCurves(process.version))
})

await t.test("resolve gives this host's port, and the service behind each of its addresses", async t => {
  t.strictSame(await acme.run('resolve API@vendor'), { code: 0, stdout: `127.0.0.1:${apiPort}\n`, stderr: '' })
  const [sidecar] = (await acme.server.api('GET', '/v1/catalog/connect/api?peer=vendor')).json as any[]
  const { Address: VirtualAddress } = sidecar.ServiceTaggedAddresses['consul-virtual']
  const service = { Service: 'api', Peer: 'vendor', Protocol: 'http', VirtualAddress, Hosts: ['api.vendor.example'] }
  const expected = {
    ...service,
    Name: 'api.virtual.vendor.consul',
    Address: '127.0.0.1',
    Port: apiPort,
    Caller: 'host',
    URL: `http://api.vendor.localhost:${apiPort}`,
  }
  t.strictSame(JSON.parse((await acme.run('resolve api@vendor --format json')).stdout), expected)
  const ofPort = [`${apiPort}`, `localhost:${apiPort}`, `[::1]:${apiPort}`, `http://127.0.0.1:${apiPort}/orders`]
  for (const target of [...ofPort, VirtualAddress, `${VirtualAddress}:80`, 'api.virtual.vendor.consul.', 'api.vendor.example'])
    t.strictSame(await acme.run(`resolve ${target}`), { code: 0, stdout: 'api@vendor\n', stderr: '' }, target)

  const noPort = /no (?:registered )?port on this host/
  t.match(await acme.run('resolve api@vendor', acme.server), refused(noPort), "another host's port is not printed")
  t.match(await acme.run(`resolve ${apiPort}`, acme.server), refused(/leads to no service on this host/))
  const mistakes = {
    'apy@vendor': /vendor does not export apy.*: isthmus import/,
    'api@vender': /no peer named vender/,
    'apy.virtual.vendor.consul': /vendor does not export apy/,
    [`127.0.0.9:${apiPort}`]: /leads to no service on this host.*: isthmus status/,
    '240.9.9.9': /neither a name nor a virtual address/,
    api: /neither a name.*Write SERVICE@PEER/,
    '70000': /cannot be resolved/,
  }
  for (const [target, error] of Object.entries(mistakes)) t.match(await acme.run(`resolve ${target}`), refused(error), target)
})

await t.test('an import admits web pages without --listen, until an empty value removes them', async t => {
  const post = async (origin: string) => (await call(apiPort, '/', { method: 'POST', headers: { origin } })).status
  const [news, shop] = ['https://news.example', 'https://shop.example']
  const allow = (target: string, origin: string) => acme.run(`import ${target} --allow-origin=${origin}`)
  t.match(await allow('api@nobody', shop), refused(/api@nobody is not imported.*--for host/), 'it creates no first import')
  t.match(await allow('api@vendor', 'shop.example'), refused(/^An origin is a scheme and a host/))
  t.match(await allow('api@vendor', `${shop}/`), { code: 0, stderr: /Confirmed by 1 proxy/ })
  await acme.run('import api@vendor --for job')
  await acme.run('unimport api@vendor --for job')
  await acme.client.api('PUT', '/v1/isthmus/ports', {
    Service: 'api',
    Peer: 'vendor',
    Listen: `${apiPort}`,
    AllowedOrigins: [],
    KeepsImportedOrigins: true,
  })
  await acme.run(`import api@vendor --listen ${apiPort} --allow-origin ${news}`)
  t.same([await post(shop), await post(news)], [200, 200], 'the port admits both lists, also after other edits of the entry')
  for (const command of ['import', 'status vendor'])
    t.match((await acme.run(command)).stdout, `api@vendor admits web pages of ${shop}`, command)

  t.match(await allow('api@vendor', ''), refused(/the port .* admits web pages of https:..news.example; to end it: .*--listen/))
  t.equal(await post(shop), 403, "the import's origin is removed")
  await allow('api@vendor', shop)
  await acme.run(`import a*@vendor --for host --allow-origin ${shop}`)
  const clear = () => acme.run(`import api@vendor --listen ${apiPort} --allow-origin=`)
  t.match(await clear(), refused(/still admitted:\n {2}the import of a\*@vendor admits[^\n]*\n$/), 'only a wider import stays')
  await acme.run('unimport a*@vendor')
  t.same([await post(shop), await post(news)], [403, 403], 'unimport removes its origins')
  t.match(await clear(), { code: 0 }, 'the command succeeds once nothing stays')
})

await t.test('load calls through the imported port', async t => {
  t.match(await acme.run('load api@vendor/loaded?a=1 --duration 100ms --connections 1'), { code: 0, stdout: /^statuses +200: \d+$/m })
  t.ok(reached.has('old /loaded?a=1'))
})

await t.test('localhost leads to no other program', { skip: await needsLoopback('::1') }, async t => {
  t.equal((await call(apiPort, '/', { host: '::1' })).status, 200, 'the port is open on ::1')
  await listen(createServer(), sparePort, '::1')
  t.match(await acme.run(`import api@vendor --listen ${sparePort}`), refused(/Another program listens on \[::1\]/))
})

await t.test('an https app gets its own Host, and is limited by path', async t => {
  t.match(await share(`wiki --app https://localhost:${tlsApp} --app-ca ${caFile} --path /v1`), { code: 0 })
  t.notMatch(await registrations(vendor), 'PRIVATE KEY', 'only the certificate is stored')
  await answers(wikiPort, 200, '/v1')
  const { json, headers } = await call(wikiPort, '/v1', {
    headers: { host: 'a.localhost', origin: 'http://a.localhost', 'x-forwarded-host': 'hr.example', forwarded: 'host=hr.example' },
  })
  t.notMatch(JSON.stringify(json), 'hr.example', 'forwarding headers choose no other site')
  t.has(json, { app: 'tls', host: `localhost:${tlsApp}`, origin: `https://localhost:${tlsApp}`, 'x-forwarded-proto': 'https' })
  t.equal(headers.location, 'http://a.localhost/next', 'a redirect leads back to the port')
  t.same(headers['set-cookie'], ['session=1; HttpOnly', 'box=2'], "cookies for the app's name and address are valid at the port")
  t.match(json, { 'x-forwarded-client-cert': /^(?!.*Cert=).*URI=/ }, 'a new app gets no certificates')
  t.equal((await call(wikiPort, '/admin')).status, 403)
  t.match(await share(`wiki --app https://localhost:${tlsApp}`), { code: 0, stdout: /^Already shared/ }, 'a repetition keeps the CA')
  t.match((await vendor.run('status')).stdout, new RegExp(`wiki +https://localhost:${tlsApp} +client +yes`))
})

await t.test("a share can name WebDAV's methods, and a path with a space", async t => {
  const env = { ISTHMUS_HTTP_ADDR: `127.0.0.1:${vendor.client.ports.http}` }
  const limit = (...flags: string[]) => isthmus(['share', 'wiki', '--with', 'globex', ...flags], { env })
  t.match(await limit('--path', '/v1/Q1 reports', '--method', 'GET,PROPFIND'), { code: 0 })
  t.equal((await call(wikiPort, '/v1/Q1%20reports/', { method: 'PROPFIND' })).status, 200, 'the folder can be listed')
  t.equal((await call(wikiPort, '/v1/Q1%20reports/a', { method: 'MKCOL' })).status, 403, 'but not changed')
  await limit('--path', '/v1', '--method', 'GET')
})

await t.test('an https:// app that begins to answer 400 is reported, and tcp cannot replace it under paths', async t => {
  for (let count = 0; count < 5; count++) await call(wikiPort, '/v1/refused')
  await until('status reports it', async () => /wiki has answered all of its last requests/.test((await vendor.run('status')).stdout))
  t.match(await share(`wiki --app tcp://localhost:${tlsApp}`), refused(/next: --replace discards/))
})

await t.test('an app at an address is verified under its server name, which a repetition keeps', async t => {
  const url = `https://127.0.0.1:${tlsApp}`
  t.match(await share(`wiki --app ${url} --app-ca ${caFile} --app-server-name localhost`), { code: 0, stdout: /verified as localhost/ })
  t.equal((await call(wikiPort, '/v1')).status, 200)
  t.match(await share(`wiki --app ${url}`), { code: 0, stdout: /^Already shared/ })
  t.match(await share(`wiki --app ${url} --app-server-name=`), refused(/not valid for 127.0.0.1/), 'an empty name removes it')
  const file = join(temporaryDirectory('apps'), 'access.yaml')
  const keys = `app-ca: "${caFile}", app-server-name: wiki.example, source-address: 127.0.0.1`
  writeFileSync(file, `apps: [{ name: nas, app: "${url}", ${keys}, shares: [{ with: globex }] }]`)
  t.match(await vendor.run(`apply ${file} --dry-run`), refused(/not valid for wiki.example/), 'a file has the key too')
})

await t.test('a pinned app that changes its certificate gets no call, and a removed pin closes its connections', async t => {
  const pin = (file: string) => share(`wiki --app https://127.0.0.1:${tlsApp} --app-ca ${file}`)
  const present = ({ cert, key }: typeof factory) => tlsServer.setSecureContext({ cert, key })
  present(factory)
  t.match(await pin(factoryFile!), { code: 0 })
  tlsServer.once('upgrade', (_request, socket) =>
    socket.on('error', () => {}).write('HTTP/1.1 101 OK\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n'),
  )
  const session = connect(wikiPort, '127.0.0.1').on('error', () => {})
  session.write('GET /v1 HTTP/1.1\r\nHost: localhost\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n')
  t.match(String(await once(session, 'data')), /^HTTP.1.1 101/)

  // The app is down first, as during a restart, so the check is critical already when the certificate changes.
  const status = async () => (await vendor.run('status')).stdout
  tlsServer.close()
  await until('status reports the app', async () => (await call(wikiPort, '/v1')).status === 503 && /does not answer/.test(await status()))
  present(replaced)
  await listen(tlsServer, tlsApp)
  await until('status says why', async () => (await status()).includes(replaced.fingerprint))
  t.match(await status(), /certificate is refused.*\n.*differs from the pinned.*pin this certificate/)
  t.equal((await call(wikiPort, '/v1/secret')).status, 503)
  t.notOk(reached.has('tls /v1/secret'))

  t.notOk(session.destroyed, 'the connection to the pinned certificate is still open')
  t.match(await pin(replacedFile!), { code: 0, stdout: replaced.fingerprint })
  await until('the WebSocket is closed', async () => session.destroyed)
  await answers(wikiPort, 200, '/v1')

  present(factory)
  tlsServer.closeAllConnections()
  await until('a failed call makes the agent probe the app', async () => {
    return (await call(wikiPort, '/v1/secret')).status === 503 && (await status()).includes(factory.fingerprint)
  })
  t.notOk(reached.has('tls /v1/secret'), 'the sidecar has refused the certificate itself')
})

await t.test('a working tcp app gets no empty connection, and a stopped one is noticed', async t => {
  let empty = 0
  const db = createTcpServer(socket => socket.once('end', () => (empty += Number(socket.bytesRead === 0))).pipe(socket))
  const port = await listen(db)
  const check = async () => ((await vendor.client.api('GET', '/v1/agent/checks')).json as any)['service:db']
  await share(`db --app tcp://localhost:${port}`)
  await until('the check has run', async () => (await check()).Output.startsWith('No connection'))
  const before = empty
  await until('a call passes', async () => (await exchange(dbPort, 'x')) === 'x')
  await Promise.all([acme.run('check'), slowCall])
  t.equal(empty, before, "neither the agent's check nor the partner's connects")
  db.close()
  await until('the check fails', async () => {
    if (needsProc()) await exchange(dbPort, 'x').catch(() => {})
    return (await check()).Status === 'critical'
  })
  await listen(db, port)
  await until('calls pass again', async () => (await exchange(dbPort, 'x')) === 'x')
  db.close()
  t.match(await vendor.run('remove-app db'), refused(/still shared/))
  t.match((await vendor.run('unshare db')).stdout, 'isthmus remove-app db')
  t.notMatch((await vendor.run('status')).stdout, 'A check of db', 'without shares, it is no problem')
  t.match(await vendor.run('remove-app db'), { code: 0 })
  t.notMatch((await registrations(vendor)) + (await vendor.server.api('GET', '/v1/config/')).text, '"db"', 'nothing of it is left')
})

await t.test('a repeated share keeps the source address and open connections, and a move closes them', async t => {
  const [first, second] = await Promise.all([0, 1].map(() => listen(createTcpServer(socket => socket.pipe(socket)))))
  await share(`db --app tcp://localhost:${first}`)
  await until('a call passes', async () => (await exchange(dbPort, 'x')) === 'x')
  const session = connect(dbPort, '127.0.0.1').on('error', () => {})
  const echo = () => (session.write('x'), once(session, 'data', { signal: AbortSignal.timeout(30_000) }))
  await echo()
  t.match(await vendor.run(`share db --app tcp://localhost:${first} --with globex`), { code: 0, stdout: /^Already shared/ })
  await echo()
  const { stdout, stderr } = await share(`db --app tcp://localhost:${second}`)
  t.match(stderr, 'ends their open connections')
  t.notMatch(stdout, 'Next, at', 'the partner has nothing to do')
  await until('the session ends', async () => session.destroyed)
})

await t.test('a new limit says what the partner keeps, and asks for no import', async t => {
  const { stdout, stderr } = await vendor.run('share db --with globex --concurrency 50')
  t.match(stderr, /host@globex has lost part of its share of db: it keeps \(.*50.*open calls above that limit continue/)
  t.notMatch(stdout, 'Next, at')
})

await t.test('a response may begin after 15 s', async t => {
  t.equal((await slowCall).status, 200)
})

await t.test('an app moves together with its terms, and no call fails', async t => {
  const statuses = new Set<string>()
  const moved = new AbortController()
  const callers = ['/admin', '/public'].map(async path => {
    while (!moved.signal.aborted) statuses.add(`${path} ${(await call(apiPort, path, { method: 'POST' })).status}`)
  })
  t.match(await share(`api --app ${newApp} --path /public`), { code: 0, stderr: /has changed for all its callers/ })
  t.has((await call(apiPort, '/public')).json, { app: 'new' }, 'the next call reaches the new app')
  moved.abort()
  await Promise.all(callers)
  t.notOk(reached.has('new /admin'), 'which never got /admin')
  t.strictSame(
    [...statuses].filter(each => each.startsWith('/public')),
    ['/public 200'],
  )
})

await t.test('a share names the instances on other hosts, and keeps their protocol', async t => {
  const atServer = (url: string) =>
    vendor.run(`share api --app ${url} --with globex --source-address 127.0.0.1 --replace --dry-run`, vendor.server)
  t.match(await atServer(`${oldApp}`), { code: 0, stderr: /also runs on client/ })
  t.match(await atServer(`tcp://localhost:${oldApp}`), refused(/all its instances speak http/))
})

await t.test("a new sidecar avoids another program's port", { skip: needsProc() }, async t => {
  t.equal(JSON.parse(await registrations(vendor))['api-sidecar-proxy'].Port, firstSidecarPort + 1)
})

await t.test("a restore does not apply the backup's terms to a moved app", async t => {
  const backup = join(temporaryDirectory('apps'), 'backup')
  await vendor.run(`snapshot save ${backup}`, vendor.server)
  t.match(await share(`api --app ${oldApp} --path /other`), { code: 0 })
  t.match(await share(`later --app ${oldApp} --host-header one.example`), { code: 0 })
  const { stdout, stderr } = await vendor.run(`snapshot restore ${backup}`, vendor.server)
  t.match(stdout + stderr, `The app api on client is at http://localhost:${newApp} again`)
  t.match(stdout + stderr, /The app later on client .* is not in the backup/)
  t.has((await call(apiPort, '/public')).json, { app: 'new' })
  t.match((await vendor.server.api('GET', '/v1/config/service-defaults/later')).text, 'one.example', 'a later app keeps its Host')
})

await t.test('a partner that is down gives 503, and an ended share 403', async t => {
  await vendor.run('unshare wiki')
  await gateway.stop()
  await until('acme knows', async () => (await call(apiPort, '/public')).text.includes('no running gateway'))
  t.equal((await call(apiPort, '/public')).status, 503)
  t.equal((await call(wikiPort, '/v1')).status, 403)
})

await t.test('a repeated import fails if another program has taken the port', async t => {
  await acme.sidecars.stop()
  const other = createTcpServer()
  await listen(other, dbPort)
  await acme.client.proxy('again', 'sidecar', '--all')
  t.match(await acme.run(`import db@vendor --listen ${dbPort}`), refused(/Another program has taken port/))
  other.close()
  t.match(await acme.run(`import db@vendor --listen ${dbPort}`), { code: 0, stderr: /Confirmed/ })
})

await t.test('the ports API excepts a peer from an import from all peers', async t => {
  await acme.run('import wiki@* --for host --all-peers')
  const body = JSON.stringify({ Peer: 'vendor', Services: ['wiki'], DryRun: true })
  const reply = await fetch(`http://127.0.0.1:${acme.server.ports.http}/v1/isthmus/ports`, { method: 'DELETE', body })
  t.match(((await reply.json()) as { Diff: string[] }).Diff.join(), '+ imported-services/*: the exception of wiki@vendor for host')
})

await t.test("unimport and offboard close a client's ports from any agent", async t => {
  const state = (port: number) => connectError({ host: '127.0.0.1', port })
  t.match(await acme.run('unimport wiki@vendor', acme.server), { code: 0, stdout: /leads to wiki@vendor, on client/ })
  t.equal(await state(wikiPort), 'ECONNREFUSED')
  await acme.run(`import wiki@vendor --listen ${wikiPort}`)
  t.equal(await state(wikiPort), undefined, 'a port can be opened again at once')
  await acme.run('peering delete --name vendor')
  t.equal(await state(apiPort), undefined, 'without the peering, a port stays held')
  t.match(await acme.run('peering offboard --name vendor', acme.server), { code: 0 })
  for (const port of [apiPort, wikiPort, dbPort]) t.equal(await state(port), 'ECONNREFUSED')
  await until('the registration follows', async () => !(await registrations(acme)).includes('vendor'))
})
