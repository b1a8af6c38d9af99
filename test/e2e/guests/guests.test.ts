// Guests with real processes: who is identified, what the app sees, and what ends access.
import { X509Certificate } from 'node:crypto'
import { once } from 'node:events'
import { writeFileSync } from 'node:fs'
import { connect as connectHttp2 } from 'node:http2'
import { Agent } from 'node:https'
import { connect } from 'node:net'
import { dirname, join } from 'node:path'
import { Duplex } from 'node:stream'
import { text } from 'node:stream/consumers'
import { setTimeout as delay } from 'node:timers/promises'
import { connect as connectTls } from 'node:tls'
import { callbackify } from 'node:util'
import t from 'tap'
import { oids } from '../../../src/lib/tls/der.ts'
import { certificateBlocks } from '../../../src/lib/tls/pem.ts'
import { externalSni } from '../../../src/mesh/names/sni.ts'
import { domain, startGuestScene } from '../../support/scenes/guest-scene.ts'
import { dayMs, issue, type Issued } from '../../support/partner-pki.ts'
import { until } from '../../support/processes.ts'
import { within } from '../../support/until.ts'

const scene = await startGuestScene()
t.teardown(() => scene.stop())
const { west, cli, must, call, hold, file } = scene
const pin = (name: string, issued: Issued) => `--caller ${name}=@${file(issued.cert)}`
const status = async (...args: Parameters<typeof call>) => (await call(...args)).status
const why = async (caller: string) => JSON.parse((await cli(`why ${caller} api --format json`)).stdout)
/** Like the certificate that `openssl req -x509` makes, it is a CA. */
const billing = issue('billing', { isCa: true })

await t.test('without a domain, the error gives the command that sets it', async t => {
  const { code, stderr } = await cli(`guest create acme ${pin('billing', billing)}`)
  t.equal(code, 1, 'the command fails')
  t.match(stderr, /Set it with: isthmus guest configure --domain DOMAIN/, 'it names the next step')
  t.match((await cli('guest configure --domain example')).stderr, /at least two labels/, 'a top-level domain is refused')
})

await t.test('a pinned caller reaches a shared service, which learns who called', async t => {
  await must(`guest create acme --domain ${domain} ${pin('billing', billing)}`)
  const { stdout } = await must('share api rpc --with billing@acme')
  t.match(stdout, `URL: https://api--acme.${domain}:${scene.port}`, 'share prints the URL')
  const forged = {
    'x-forwarded-client-cert': 'By=x;URI=spiffe://forged',
    x_forwarded_client_cert: 'forged',
    'x-isthmus-caller': 'forged',
    'x-isthmus-partner': 'forged',
    'x-forwarded-for': 'forged',
    'x-envoy-internal': 'forged',
  }
  const response = await call('api--acme', billing, { headers: forged })
  t.equal(response.status, 200, 'the first call after the command succeeds')
  const seen = JSON.parse(response.body)
  const hash = billing.fingerprint.replaceAll(':', '').toLowerCase()
  const element = new RegExp(`^By=[^;]+;Hash=${hash};URI=spiffe://[\\w-]+\\.guest/ns/default/dc/guest/svc/billing,`)
  t.match(seen['x-forwarded-client-cert'], element, 'the first element names the caller and the hash of its certificate')
  t.equal(seen['x-isthmus-partner'], 'acme', 'the app gets the name of the guest')
  t.notMatch(response.body, /forged/, 'no header that apps trust comes from the guest')
  t.equal(seen['x-forwarded-for'], '127.0.0.1', 'the app gets the address that the gateway saw')
})

await t.test("a web app's URLs, cookies and refusals work as behind a reverse proxy", async t => {
  const host = `api--acme.${domain}`
  t.equal(JSON.parse((await call('api--acme', billing)).body)['x-forwarded-port'], `${scene.port}`, 'the app learns the port')
  const redirect = async (to: string) => (await call('api--acme', billing, { path: `/redirect?${to}` })).headers.location
  t.equal(await redirect(`http://${host}:80/a?b`), `https://${host}:${scene.port}/a?b`, 'a redirect leads to the gateway')
  t.equal(await redirect(`http://${host}.example/`), `http://${host}.example/`, 'a redirect to another host is unchanged')

  const createConnection = () => connectTls({ ...scene.tlsOptions('api--acme', billing), ALPNProtocols: ['h2'] })
  const session = connectHttp2(`https://${host}`, { createConnection })
  t.teardown(() => session.destroy())
  const cookie = Array.from({ length: 140 }, (_, i) => `c${i}=1`)
  t.equal(JSON.parse(await text(session.request({ cookie: cookie as never }))).cookie, cookie.join('; '), '140 cookie fields arrive')
  const upload = session.request({ ':method': 'POST', ':authority': 'other.example', 'content-length': 1e9 })
  upload.write('x')
  t.equal((await once(upload, 'response'))[0][':status'], 421, 'a refused upload gets its status')
  await t.resolves(within('the reset', once(upload.resume(), 'close')), 'and is then stopped')
})

await t.test("the gateway's access log names the caller and its guest", async t => {
  const defaults = { Kind: 'proxy-defaults', Name: 'global' }
  const TextFormat = 'call by [%ISTHMUS_CALLER%]: %RESPONSE_CODE%'
  await west.api('PUT', '/v1/config', { ...defaults, AccessLogs: { Enabled: true, TextFormat } })
  const caller = await until('a call is logged', async () => {
    await call('api--acme', billing)
    return /call by \[(.*)\]: 200/.exec(scene.gateway.log())?.[1]
  })
  t.equal(caller, 'billing@acme', 'the name is the one that commands use')
  await west.api('PUT', '/v1/config', defaults)
})

await t.test('either version of HTTP reaches either kind of service, and upgrades pass', async t => {
  t.equal(await status('rpc--acme', billing), 200, 'HTTP/1.1 to an HTTP/2 service')
  for (const label of ['api--acme', 'rpc--acme']) {
    const session = scene.http2(label, billing)
    t.equal((await once(session.request().resume(), 'response'))[0][':status'], 200, `HTTP/2 to ${label}`)
    const [reused] = await once(session.request({ ':authority': `db--acme.${domain}` }).resume(), 'response')
    t.equal(reused[':status'], 421, 'a connection is not reused for another host')
    session.destroy()
  }
  t.equal(
    await status('API--Acme', billing, { headers: { host: `api--ACME.${domain}.:443` } }),
    200,
    'case and port of the host do not matter',
  )
  t.equal(
    await status('api--acme', billing, { headers: { host: `api--globex.${domain}` } }),
    421,
    "Host cannot select another guest's name",
  )
  const socket = connectTls(scene.tlsOptions('api--acme', billing))
  socket.write(`GET /echo HTTP/1.1\r\nHost: api--acme.${domain}\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n`)
  t.match(String((await once(socket, 'data'))[0]), /^HTTP\/1.1 101/, 'the upgrade is accepted')
  socket.write('ping')
  t.equal(String((await once(socket, 'data'))[0]), 'ping', 'bytes pass after it')
  socket.destroy()
})

await t.test('a refused client learns why, and so does the operator', async t => {
  const other = issue('other')
  await must(`guest create globex ${pin('billing', other)} ${pin('audit', issue('audit'))}`)
  await must('share api --with billing@globex --path /v1')
  const child = issue('billing', { issuer: billing })
  const cases: [string, string, Issued | undefined, RegExp][] = [
    ['no certificate', 'api--acme', undefined, /no client certificate was presented/],
    ["another guest's certificate", 'api--acme', other, /not registered for this host \(SHA-256 /],
    ['a child of the pinned certificate', 'api--acme', child, /not registered for this host/],
    ['a guest that does not exist', 'api--nobody', billing, /not registered for this host/],
    ['a service that is not shared', 'db--acme', billing, /not shared with this guest/],
    ['a service that does not exist', 'nothing--acme', billing, /not shared with this guest/],
    ['a path outside the share', 'api--globex', other, /does not include this path or method/],
  ]
  for (const [what, label, as, cause] of cases) t.match(await call(label, as), { status: 403, body: cause }, what)
  const session = scene.http2('rpc--acme', other)
  const [grpc] = await once(session.request({ ':method': 'POST', 'content-type': 'application/grpc' }).end().resume(), 'response')
  t.match(grpc, { 'grpc-status': '7', 'grpc-message': /registered/ }, 'a gRPC client gets PERMISSION_DENIED with the cause')
  await within('the refused connection is closed', once(session, 'close'))
  t.match(scene.gateway.log(), /refused the guest acme: no client certificate was presented/, "the gateway's log names guest and cause")
  for (const label of ['api--typo1', 'api--typo2']) await call(label, billing)
  const unknown = scene.gateway
    .log()
    .split('\n')
    .filter(line => line.includes('for an unknown guest'))
  t.match(unknown[0], `"serverName":"api--nobody.${domain}"`, 'for an unknown guest, it names the host')
  t.notMatch(unknown.join(), /typo2/, 'further host names get no line of their own')
})

await t.test("a guest's certificate opens neither a sidecar nor the name of a peer", async t => {
  const { ID } = (await west.api('GET', '/v1/peering/acme')).json as { ID: string }
  const { TrustDomain } = (await west.api('GET', '/v1/connect/ca/roots')).json as { TrustDomain: string }
  const claiming = issue('billing', { issuer: billing, names: [`spiffe://${ID}.guest/ns/default/dc/guest/svc/billing`] })
  const [{ ServicePort }] = (await west.api('GET', '/v1/catalog/connect/api')).json as [{ ServicePort: number }]
  const outcome = (as: Issued, port: number, servername: string) => {
    const socket = connectTls({ ...scene.tlsOptions('', as), port, servername, checkServerIdentity: () => undefined })
    socket.write('GET / HTTP/1.0\r\n\r\n')
    return text(socket).catch(() => '')
  }
  for (const as of [billing, claiming])
    for (const port of [ServicePort, scene.port])
      t.equal(await outcome(as, port, externalSni('api', 'acme', TrustDomain, 'default')), '', `no response at the port ${port}`)
})

await t.test('a tcp service is not shared with a guest, and a guest is no peer', async t => {
  t.match((await cli('share db --with billing@acme')).stderr, /cannot share db with the guest acme: it is a tcp service/, 'tcp')
  t.match((await cli('share apx --with billing@acme')).stderr, /Check its name/, 'a mistyped service')
  t.match((await cli('peering generate-token --name acme')).stderr, /acme is a guest; .*isthmus guest convert acme/, 'a token for its name')
  await must('peering generate-token --name east')
  t.match((await cli(`guest create east ${pin('billing', billing)}`)).stderr, /east is the name of a peer/, "a guest with a peer's name")
})

await t.test("callers are identified by the partner's CA and one exact name", async t => {
  const root = issue('root', { isCa: true })
  const issuer = issue('issuing', { isCa: true, issuer: root })
  const named = (...names: string[]) => issue('leaf', { issuer, names })
  const id = 'spiffe://initech.example/orders'
  await must(`guest create initech --ca @${file(root.cert)} --caller orders=${id} --caller stock=stock.initech.example`)
  await must(`guest create hooli --ca @${file(root.cert)} --caller orders=orders.hooli.example`)
  await must('share api --with *@initech,*@hooli')
  t.match((await call('api--initech', named(id))).body, /svc\/orders,/, 'a SPIFFE ID')
  t.match((await call('api--initech', named('Stock.Initech.example'))).body, /svc\/stock,/, 'a DNS name, in any case')
  const refused: [string, Issued][] = [
    ['a longer URI', named(`${id}/x`)],
    ['a wildcard', named('*.initech.example')],
    ['the common name', issue('stock.initech.example', { issuer })],
    ['a name that contains the separator of names', named('x, DNS:stock.initech.example')],
    ['the names of two callers', named(id, 'stock.initech.example')],
    ['a caller of another guest with the same CA', named('orders.hooli.example')],
    ['another CA with the same name', issue('leaf', { issuer: issue('root', { isCa: true }), names: [id] })],
    ['a certificate for servers only', issue('leaf', { issuer, names: [id], usages: [oids.serverAuth] })],
  ]
  for (const [what, as] of refused) t.equal(await status('api--initech', as), 403, `${what} is refused`)
  t.equal(await status('api--acme', named(id)), 403, 'the CA authenticates nobody at another guest')

  const deep = issue('leaf', { issuer: issue('third', { isCa: true, issuer }), names: [id] })
  t.equal(await status('api--initech', deep), 200, 'a chain may have several intermediates')
  const alone = { ...deep, cert: new X509Certificate(deep.cert).toString() }
  t.match((await call('api--initech', alone)).body, /intermediate certificates were not sent/, 'a client that omits them is told so')
  await must(`guest create unit --ca @${file(issuer.cert)} --caller orders=${id}`)
  await must('share api --with orders@unit')
  const ofSibling = issue('leaf', { issuer: issue('sibling', { isCa: true, issuer: root }), names: [id] })
  t.equal(await status('api--unit', named(id)), 200, 'an intermediate may be the CA')
  t.equal(await status('api--unit', ofSibling), 403, 'its root and its siblings are then not trusted')

  const pinned = issue('legacy', { isCa: true })
  await must(`guest update initech ${pin('legacy', pinned)}`)
  t.equal(await status('api--initech', pinned), 200, 'a pin works beside the CA')
  t.equal(await status('api--initech', issue('leaf', { issuer: pinned, names: [id] })), 403, 'the pin cannot issue the names of others')
  const ofOtherCa = issue('old', { issuer: issue('unregistered', { isCa: true }) })
  await must(`guest update initech ${pin('legacy', ofOtherCa)}`)
  const slow = await stalledHandshake(connect({ port: scene.port, host: '127.0.0.1', noDelay: true }), ofOtherCa, 30)
  t.match(await slow.finish(), /200 OK/, 'a pin of another CA works, also if its TLS records arrive one by one')

  const chain = file(`${named(id).cert}\n${root.cert}`)
  t.match((await cli(`guest update initech --remove @${chain}`)).stderr, /remove the name/, "a client's chain does not remove its CA")

  const next = issue('next root', { isCa: true })
  await must(`guest update initech --ca @${file(next.cert)}`)
  const [old, renewed] = [await hold('api--initech', named(id)), await hold('api--initech', issue('leaf', { issuer: next, names: [id] }))]
  // This handshake begins with the old CA, and sends its certificate only after the CA is removed.
  const raw = connect(scene.port, '127.0.0.1')
  const stalled = await stalledHandshake(raw, named(id))
  await must(`guest update initech --remove ${root.fingerprint}`)
  t.equal(await within('the stream ends', old.ended), 'cut', 'removing a CA cuts the streams of its certificates')
  t.notMatch(await stalled.finish(), /200 OK/, 'and a handshake that had begun with it')
  scene.release()
  t.equal(await renewed.ended, 'begun and ended', 'streams of the remaining CA finish')
})

/** Holds back the gateway's first flight, so that the client sends its certificate only in `finish`. */
async function stalledHandshake(raw: ReturnType<typeof connect>, as: Issued, recordGapMs = 0) {
  const writeRecords = async (chunk: Buffer) => {
    for (let at = 0; at < chunk.length; await delay(recordGapMs)) raw.write(chunk.subarray(at, (at += 5 + chunk.readUInt16BE(at + 3))))
  }
  const inner = new Duplex({ read() {}, write: (chunk, _encoding, done) => callbackify(writeRecords)(chunk, done) })
  const socket = connectTls({ ...scene.tlsOptions('api--initech', as), socket: inner })
  raw.on('error', () => {})
  await once(raw, 'readable')
  return {
    finish() {
      raw.on('data', chunk => inner.push(chunk)).on('close', () => inner.push(null))
      socket.write(`GET / HTTP/1.1\r\nHost: api--initech.${domain}\r\nConnection: close\r\n\r\n`)
      return text(socket).catch(() => '')
    },
  }
}

await t.test('a pin is renewed without a failed call, and its removal cuts open streams', async t => {
  const renewed = issue('billing')
  const before = await hold('api--acme', billing)
  await must(`guest update acme --caller billing=@${file(new X509Certificate(renewed.cert).raw)}`)
  const after = await hold('api--acme', renewed)
  t.equal(await status('api--acme', billing), 200, 'both certificates work in between')
  t.match((await cli(`guest update acme --remove @${file(issue('x').cert)}`)).stderr, /nothing was changed/, 'a wrong removal fails')
  await must(`guest update acme --remove @${file(billing.cert)}`)
  t.equal(await within('the stream ends', before.ended), 'cut', 'the stream of the removed pin is cut')
  t.equal(await status('api--acme', billing), 403, 'it is refused when the command returns')
  scene.release()
  t.equal(await after.ended, 'begun and ended', 'the stream of the new pin finishes')
  const audit = (await must('audit --format json')).stdout
  t.match(audit, renewed.fingerprint, 'the audit log has the fingerprint')
  t.match((await must('audit peering acme')).stdout, `+ Guest.Callers.billing: "${renewed.fingerprint}"`, 'and shows it as an added line')
  await must(`guest update acme ${pin('billing', billing)}`)
})

await t.test('a connection is drained before its certificate expires, and cut when it does', async t => {
  const expiring = issue('brief', { notAfterMs: Date.now() + 12_000 })
  await west.api('PUT', '/v1/isthmus/guests/brief', { Callers: [{ Name: 'job', Certificates: [expiring.cert] }] })
  await west.api('PUT', '/v1/isthmus/shares', { Services: ['api'], Callers: ['job@brief'] })
  const session = scene.http2('api--brief', expiring)
  const drained = once(session, 'goaway')
  const stream = await hold('api--brief', expiring)
  await within('GOAWAY arrives', drained)
  t.ok(Date.now() < Date.parse(new X509Certificate(expiring.cert).validTo), 'the client is asked to reconnect in time')
  t.equal(await within('the stream ends', stream.ended), 'cut', 'the open stream is cut')
  t.match(await call('api--brief', expiring), { status: 403, body: /the certificate of job has expired/ }, 'a new call learns why')
  t.match(await why('job@brief'), { Code: 'certificate-expired' }, 'why names the certificate')
  const early = await must(`guest update brief ${pin('early', issue('early', { notBeforeMs: Date.now() + dayMs }))}`)
  t.match(early.stderr, /is refused until/, 'a pin that is not valid yet gets a warning')
  t.match(await why('early@brief'), { Code: 'certificate-not-yet-valid' }, 'and why knows it')
  const stale = issue('old', { notBeforeMs: Date.now() - 2 * dayMs, notAfterMs: Date.now() - dayMs })
  t.match((await cli(`guest update brief ${pin('old', stale)}`)).stderr, /expired at/, 'an expired pin is not added')
  await must(`guest update brief ${pin('job', issue('next'))}`)
})

await t.test('quota, expiry and unshare apply as to a peer', async t => {
  await must('share api --with billing@acme --rate 1/m --burst 2')
  const agent = new Agent({ keepAlive: true })
  t.teardown(() => agent.destroy())
  const statuses = []
  for (let i = 0; i < 3; i++) statuses.push(await status('api--acme', billing, { agent }))
  t.strictSame(statuses, [200, 200, 429], 'the call over the quota gets 429')
  await must('share api --with billing@acme --replace')
  const stream = await hold('api--acme', billing)
  t.match(await why('billing@acme'), { Verdict: 'allow' }, 'why allows the call')
  t.match(await why('nobody@acme'), { Code: 'guest-refused' }, 'why knows the callers')
  await must('unshare api --with billing@acme')
  t.equal(await within('the stream ends', stream.ended), 'cut', 'unshare cuts an open stream')
  t.equal(await status('api--acme', billing, { agent }), 403, 'and refuses the next request on an open connection')
  t.match(await why('billing@acme'), { Code: 'not-exported' }, 'why refuses the call')
  await must('share api --with billing@acme --for 2s')
  await until('the share expires', async () => (await status('api--acme', billing, { agent })) === 403)
  t.match((await call('api--acme', billing)).body, /expired/, 'the guest learns of the expiry')
  await must('share api --with billing@acme --replace')
})

await t.test('a guest learns that its share has ended, also if the sidecar knows before the gateway', async t => {
  const { port, relay } = await scene.addGateway(t, 'late')
  const endBlackOut = relay.blackOut()
  const unshared = must('unshare api --with billing@acme')
  await until('the sidecar denies the call', async () => (await status('api--acme', billing, { port })) === 403)
  t.match((await call('api--acme', billing, { port })).body, /not shared with this guest, or its share has expired/, 'it names the cause')
  endBlackOut()
  await unshared
  await must('share api --with billing@acme')
})

await t.test('a request that waits for its response when the share ends gets the cause, from the gateway or the sidecar', async t => {
  const late = await scene.addGateway(t, 'behind')
  const overHttp1 = (port: number) => call('api--acme', billing, { port, path: '/stall' })
  const overHttp2 = async (port: number) => {
    const session = scene.http2('api--acme', billing, port)
    t.teardown(() => session.destroy())
    const stream = session.request({ ':path': '/stall' })
    const [headers] = await once(stream, 'response')
    return { status: headers[':status'], body: await text(stream) }
  }
  const pauseSidecar = () => {
    process.kill(west.pid('api'), 'SIGSTOP')
    return () => process.kill(west.pid('api'), 'SIGCONT')
  }
  const orders = [
    { first: 'the gateway', port: scene.port, delayOther: pauseSidecar },
    { first: 'the sidecar', port: late.port, delayOther: () => late.relay.blackOut() },
  ]
  for (const { first, port, delayOther } of orders) {
    scene.release()
    const responses = Promise.all([overHttp1(port), overHttp2(port)])
    await until('the app has both requests', async () => scene.held.length === 2)
    const resume = delayOther()
    const unshared = must('unshare api --with billing@acme')
    for (const response of await within('the requests are refused', responses).finally(resume))
      t.match(response, { status: 403, body: /not shared with this guest, or its share has expired/ }, `${first} names the cause`)
    await unshared
    await must('share api --with billing@acme')
  }
})

await t.test("clients that are refused do not use up a guest's connections", async t => {
  for (const limits of ['--connections 1', '--connections 1 --bandwidth 10MB/s']) {
    await must(`guest create limited ${pin('billing', billing)}`)
    await must(`peering limit --name limited ${limits}`)
    await must('share api --with billing@limited')
    const agent = new Agent({ keepAlive: true })
    await Promise.all([1, 2, 3].map(() => call('api--limited', undefined, { agent })))
    const stream = await hold('api--limited', billing)
    await t.rejects(call('api--limited', billing), /ECONNRESET|socket/, `${limits}: only the guest's own second connection is refused`)
    await must('guest delete limited')
    t.equal(await within('the stream ends', stream.ended), 'cut', 'deleting the guest cuts its streams')
    agent.destroy()
  }
  t.notMatch((await must('share')).stdout, /^api +\w+@limited/m, 'and removes its shares')
})

await t.test('gateways present a certificate from files, and follow its renewal', async t => {
  const [first, second] = [issue('public 1', { isCa: true }), issue('public 2', { isCa: true })]
  const wildcard = (root: Issued) => issue('wildcard', { issuer: issue('issuing', { isCa: true, issuer: root }), names: [`*.${domain}`] })
  const [leaf, renewed] = [wildcard(first), wildcard(second)]
  const [leafAlone, formerIntermediate] = [certificateBlocks(renewed.cert)[0]!, certificateBlocks(leaf.cert)[1]!]
  const path = file(leaf.cert + leaf.key)
  const stream = await hold('api--acme', billing)
  const mistyped = await cli(`guest configure --cert-file ${path}x --key-file ${path}`)
  t.match(mistyped, { code: 1, stderr: /cannot be loaded.*previous one stays in use/ }, 'a mistyped path fails the command')
  t.equal(await status('api--acme', billing), 200, 'and locks no guest out')
  t.match((await must('guest configure')).stdout, "issued by the cluster's CA", 'the former settings are stored again')
  const corrected = await cli(`guest configure --cert-file ${path} --key-file ${path}`)
  t.match(corrected, { code: 0, stderr: 'Confirmed by 1 proxy.' }, 'the problem with the former path does not fail the correction')
  t.equal(await status('api--acme', billing, { ca: first.cert }), 200, 'the file is presented when the command returns')
  const incomplete = file(`${leafAlone}\n${renewed.key}`)
  const refused = await cli(`guest configure --cert-file ${incomplete} --key-file ${incomplete}`)
  t.match(refused, { code: 1, stderr: 'lacks the certificate of its issuer' }, 'a certificate without its intermediate fails the command')
  t.match(
    (await west.api('GET', '/v1/config/file-system-certificate/guests')).json,
    { Certificate: path },
    'the former files are named again',
  )
  await must(`guest configure --cert-file ${path} --key-file ${path}`)
  writeFileSync(path, [leafAlone, formerIntermediate, renewed.key].join('\n'))
  await until('check names the outdated intermediate', async () =>
    (await cli('check')).stdout.includes('lacks the certificate of its issuer'),
  )
  t.equal(await status('api--acme', billing, { ca: first.cert }), 200, 'an incomplete renewal is not presented')
  writeFileSync(path, renewed.cert + renewed.key)
  await until('the renewed file is presented', async () => (await status('api--acme', billing, { ca: second.cert })) === 200)
  const direct = issue('wildcard', { issuer: first, names: [`*.${domain}`] })
  writeFileSync(join(dirname(path), 'ca.crt'), first.cert)
  const bare = file(direct.cert + direct.key)
  t.equal((await cli(`guest configure --cert-file ${bare} --key-file ${bare}`)).code, 0, 'a private root may be in ca.crt')
  scene.release()
  t.equal(await stream.ended, 'begun and ended', 'an open stream outlasts both changes')
  t.match(
    (await cli('config delete --kind file-system-certificate --name guests')).stderr,
    /Guests.Certificate/,
    'the entry cannot be deleted',
  )
  await west.api('PUT', '/v1/config', { Kind: 'mesh' })
  t.match((await must('guest configure')).stdout, domain, 'a mesh entry without Guests keeps the settings')
  await west.cli('guest', 'configure', '--cert-file', '')
  await until("the cluster's CA is used again", async () => (await status('api--acme', billing)) === 200)
})

await t.test('the instructions have a call that each share allows', async t => {
  await must(`guest create told ${['denied', 'expired', 'reader', 'writer'].map(each => pin(each, issue(each))).join(' ')}`)
  await must("share api --with *@told --path /v1/it's --rate 5/s")
  await must('share api --with writer@told --path /v2 --method POST')
  await must('unshare api --with denied@told')
  await must('share api --with expired@told --for 1s')
  await until('the share has expired', async () => /expired@told +expired at/.test((await must('share api')).stdout))
  const { stdout } = await must('guest instructions told')
  t.match(stdout, /^# +Allowed for reader: .*5\/s per instance$/m, 'the terms of a wildcard share')
  t.match(stdout, /^curl --cert reader\.pem .* 'https:\S+\/v1\/it'\\''s'$/m, 'a GET of the shared path, quoted for a shell')
  t.match(stdout, /^# curl --cert writer\.pem .* -X POST https:\S+\/v2$/m, 'a POST is not sent by running the text')
  t.notMatch(stdout, 'curl --cert denied.pem', 'a denied caller gets no call')
  t.notMatch(stdout, 'curl --cert expired.pem', 'a caller whose share has expired gets no call')
  await must('share api --with writer@told --path /v3')
  t.match((await must('guest instructions told')).stdout, /-X POST https:\S+\/v3$/m, 'a new path keeps the methods')
  await must('share api --with writer@told --method PUT')
  t.match((await must('guest instructions told')).stdout, /-X PUT https:\S+\/v3$/m, 'a new method keeps the paths')
  await must('share api --with unregistered@told')
  await must('unshare api --with *@told,writer@told')
  const unusable = await must('guest instructions told')
  t.notMatch(unusable.stdout, /^curl /m, 'an export without a share for a registered caller gets no call')
  t.match(unusable.stderr, 'no caller of told has a share', 'the operator is told')
  await must('guest delete told')
})

await t.test('TLS sessions are not resumed', async t => {
  const first = connectTls(scene.tlsOptions('api--acme', billing)).resume()
  const [session] = await once(first, 'session')
  const second = connectTls({ ...scene.tlsOptions('api--acme', billing), session })
  await once(second, 'secureConnect')
  t.notOk(second.isSessionReused(), 'the second handshake is a full one')
  for (const each of [first, second]) each.destroy()
})
