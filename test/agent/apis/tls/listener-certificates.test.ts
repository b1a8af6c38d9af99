/** The TLS side of an HTTPS listener: who is let in, what a changed file does, and how mistakes are answered. */
import { copyFileSync, renameSync, writeFileSync } from 'node:fs'
import { request, type RequestOptions } from 'node:https'
import { connect, type AddressInfo } from 'node:net'
import { join } from 'node:path'
import { Writable } from 'node:stream'
import { connect as connectTls, type ConnectionOptions, type TLSSocket } from 'node:tls'
import t, { type Test } from 'tap'
import type { ListenerTls } from '../../../../src/agent/config/tls-settings.ts'
import { createHttpsServer, refusalOf } from '../../../../src/agent/apis/http/https-server.ts'
import { ListenerCertificates } from '../../../../src/agent/apis/tls/listener-certificates.ts'
import { createLogger } from '../../../../src/lib/log.ts'
import { defaultTlsRules } from '../../../../src/agent/lib/tls-suites.ts'
import { Mint, type Minted } from '../../../support/mint.ts'
import { until } from '../../../support/until.ts'
import { holdTimers } from '../../../support/timers.ts'

async function scene(t: Test, { verifyIncoming = false, handshakeTimeoutMs = 5000 } = {}) {
  const mint = new Mint()
  const ca = await mint.root('a.consul')
  const first = await mint.leaf(ca, { san: 'DNS:localhost,IP:127.0.0.1' })
  const [certFile, keyFile] = [join(mint.dir, 'server.pem'), join(mint.dir, 'server-key.pem')]
  const install = ({ certPath, keyPath }: Minted) => {
    for (const [from, to] of [
      [certPath, certFile],
      [keyPath, keyFile],
    ] as const) {
      copyFileSync(from, `${to}.new`)
      renameSync(`${to}.new`, to)
    }
  }
  install(first)
  const lines: { level: string; msg: string; error?: string }[] = []
  const stream = new Writable({
    write(chunk, _encoding, done) {
      lines.push(JSON.parse(String(chunk)) as (typeof lines)[number])
      done()
    },
  })
  const settings: ListenerTls = {
    ...defaultTlsRules,
    pair: { certFile, keyFile },
    authorities: { file: ca.certPath },
    verifyIncoming,
  }
  const certificates = await ListenerCertificates.open({
    settings,
    ca: { onRootsChanged: () => ({ close: () => undefined }) },
    issue: () => Promise.reject(new Error('there are files')),
    logger: createLogger({ level: 'info', stream }),
  })
  t.teardown(() => certificates.close())
  const server = createHttpsServer({ http: {}, security: certificates, handshakeTimeoutMs, admit: () => true }, (incoming, outgoing) => {
    const refusal = refusalOf(incoming.socket)
    outgoing.writeHead(refusal?.status ?? 200)
    outgoing.end(refusal?.body ?? 'served')
  })
  await new Promise<void>(resolve => server.listen(0, '127.0.0.1', resolve))
  t.teardown(() => {
    server.closeAllConnections()
    server.close()
  })
  const { port } = server.address() as AddressInfo
  const get = (options: RequestOptions & ConnectionOptions = {}) =>
    new Promise<{ status: number; text: string; serial: string; isReused: boolean }>((resolve, reject) => {
      const outgoing = request({ host: '127.0.0.1', port, ca: ca.certPem, agent: false, ...options }, incoming => {
        const socket = incoming.socket as TLSSocket
        const { serialNumber: serial } = socket.getPeerCertificate()
        let text = ''
        incoming.on('data', chunk => (text += String(chunk)))
        incoming.on('end', () => resolve({ status: incoming.statusCode!, text, serial, isReused: socket.isSessionReused() }))
      })
      outgoing.on('error', reject)
      outgoing.end()
    })
  return { mint, ca, first, install, settings, certificates, port, get, lines }
}

void t.test('a client certificate is demanded and verified where the settings say so', async t => {
  const { mint, ca, get, port } = await scene(t, { verifyIncoming: true })
  const own = await mint.leaf(ca, { san: 'DNS:me.example' })
  const other = await mint.leaf(await mint.root('b.consul'), { san: 'DNS:me.example' })
  const expired = await mint.leaf(ca, { san: 'DNS:me.example', days: 0 })
  const shown = ({ certPem: cert, keyPem: key }: Minted) => ({ cert, key })
  t.match(await get(shown(own)), { status: 200, text: 'served' })
  t.match(await get(), { status: 403, text: /verify_incoming.*without a certificate; provide one with --client-cert/ })
  t.match(await get(shown(other)), { status: 403, text: /the certificate of this one was refused \(.*(?:SIGNATURE|ISSUER|LEAF)/ })
  t.match(await get(shown(expired)), { status: 403, text: /refused \(CERT_HAS_EXPIRED\)/ })

  // A session that began without a certificate gives no rights later.
  const begin = (options: object) =>
    new Promise<Buffer>((resolve, reject) => {
      const socket = connectTls({ host: '127.0.0.1', port, ca: ca.certPem, ...options })
      socket.on('error', reject)
      socket.once('session', session => {
        resolve(session)
        socket.destroy()
      })
      socket.resume()
    })
  for (const options of [{}, shown(other)]) {
    for (const maxVersion of ['TLSv1.2', 'TLSv1.3'] as const) {
      t.match(await get({ session: await begin({ ...options, maxVersion }), maxVersion }), { status: 403 }, maxVersion)
    }
  }
})

void t.test('changed files are served within 2 s, open connections stay, and a pair that does not fit is refused', async t => {
  holdTimers(t, 2000)
  const { mint, ca, port, install, get, lines } = await scene(t)
  const serialNow = async () => (await get()).serial
  const before = await serialNow()
  const open = connectTls({ host: '127.0.0.1', port, ca: ca.certPem })
  await new Promise(resolve => open.once('secureConnect', resolve))
  const second = await mint.leaf(ca, { san: 'DNS:localhost,IP:127.0.0.1' })
  install(second)
  const after = await until('the new certificate', async () => {
    const serial = await serialNow()
    return serial !== before && serial
  })
  const heard = new Promise(resolve => open.once('data', bytes => resolve(String(bytes).slice(0, 15))))
  open.write('GET / HTTP/1.1\r\nhost: localhost\r\n\r\n')
  t.equal(await heard, 'HTTP/1.1 200 OK')
  open.destroy()

  install({ ...second, keyPath: (await mint.leaf(ca, { san: 'DNS:localhost' })).keyPath })
  await until('the refusal', async () => lines.some(({ level }) => level === 'error'))
  t.match(lines.at(-1), {
    msg: 'the TLS files have changed and cannot be used; the listener keeps its certificate',
    error: /the key in \S*server-key\.pem is not that of the certificate in \S*server\.pem/,
  })
  t.equal(await serialNow(), after)
})

void t.test('a reload takes over other settings, and nothing of settings that do not fit', async t => {
  const { mint, ca, certificates, settings, get } = await scene(t)
  const third = await mint.leaf(ca, { san: 'DNS:localhost,IP:127.0.0.1' })
  const pair = { certFile: third.certPath, keyFile: third.keyPath }
  const before = (await get()).serial
  writeFileSync(join(mint.dir, 'empty.pem'), '')
  for (const wrong of [
    { pair: { ...pair, keyFile: settings.pair!.keyFile } },
    { pair: { ...pair, certFile: join(mint.dir, 'missing.pem') } },
    { authorities: { file: join(mint.dir, 'empty.pem') } },
  ]) {
    await t.rejects(certificates.reload({ ...settings, ...wrong, verifyIncoming: true }))
    t.match(await get(), { status: 200, serial: before })
  }
  await certificates.reload({ ...settings, pair, verifyIncoming: true })
  t.match(await get(), { status: 403 })
  t.match(await get({ cert: third.certPem, key: third.keyPem }), { status: 200 })
  t.not((await get()).serial, before)
})

void t.test('a client that speaks plain HTTP is told so, and one that says nothing is cut off', async t => {
  const { port, get } = await scene(t, { handshakeTimeoutMs: 200 })
  const exchange = (bytes: string) =>
    new Promise<string>(resolve => {
      const socket = connect(port, '127.0.0.1')
      let text = ''
      socket.on('data', chunk => (text += String(chunk)))
      socket.on('error', () => undefined)
      socket.on('close', () => resolve(text))
      if (bytes !== '') socket.write(bytes)
    })
  t.match(
    await exchange('GET /v1/status/leader HTTP/1.1\r\nhost: x\r\n\r\n'),
    /^HTTP\/1\.1 400 Bad Request\r\n[\s\S]*\r\n\r\nClient sent an HTTP request to an HTTPS server; write https:/,
  )
  t.equal(await exchange(''), '')
  t.equal(await exchange('\x16'), '')
  // A busy machine may take longer for a handshake than is allowed here.
  await until('others are served', async () => (await get()).status === 200)
})

void t.test('a client cannot make the server shake hands again', async t => {
  const { ca, port, get } = await scene(t)
  const socket = connectTls({ host: '127.0.0.1', port, ca: ca.certPem, maxVersion: 'TLSv1.2' })
  await new Promise(resolve => socket.once('secureConnect', resolve))
  const failure = await new Promise<Error | null>(resolve => {
    socket.once('error', resolve)
    socket.renegotiate({ rejectUnauthorized: true }, resolve)
  })
  t.match(failure?.message, /no renegotiation/i)
  socket.destroy()
  t.match(await get(), { status: 200 })
})
