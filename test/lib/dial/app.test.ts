// How a sidecar and the health check verify an https:// app: by a CA, or by a pinned certificate.
import { constants } from 'node:crypto'
import { once } from 'node:events'
import type { AddressInfo } from 'node:net'
import { createServer, type TlsOptions, type TLSSocket } from 'node:tls'
import t from 'tap'
import { probeTlsApp } from '../../../src/checks/on-demand.ts'
import { dialApp, hasLostPin } from '../../../src/lib/dial/app.ts'
import { certificateBlocks } from '../../../src/lib/tls/pem.ts'
import { ProxyConfig } from '../../../src/mesh/catalog/service.ts'
import { dayMs, issue, type Issued } from '../../support/partner-pki.ts'

const address = '127.0.0.1'
const root = issue('root', { isCa: true })
const factory = issue('factory')

async function serve({ cert, key }: Pick<Issued, 'cert' | 'key'>, options: TlsOptions = {}) {
  const server = createServer({ cert, key, ...options }, socket => socket.on('error', () => {}).resume())
  await once(server.listen(0, address), 'listening')
  t.teardown(() => server.close())
  return { server, port: (server.address() as AddressInfo).port }
}

const appAt = (port: number, ca: string, serverName = address) => ({ address, port: 0, tls: { port, serverName, ca } })

async function outcome(app: ReturnType<typeof appAt>): Promise<string | undefined> {
  const dialed = await dialApp(app, 30_000)
  if (!dialed.ok) return dialed.tlsFault?.text
  dialed.stream.destroy()
  return 'passes'
}

t.test('a pinned leaf passes, whatever its names, dates and issuer', async t => {
  const leaves = [
    factory,
    issue('expired', { notBeforeMs: Date.now() - 2 * dayMs, notAfterMs: Date.now() - dayMs }),
    issue('early', { notBeforeMs: Date.now() + dayMs }),
    issue('issued', { issuer: root, names: ['other.example'] }),
  ]
  for (const leaf of leaves) {
    const { port } = await serve(leaf)
    t.equal(await outcome(appAt(port, issue('other').cert + leaf.cert)), 'passes', leaf.subject)
    t.match(await outcome(appAt(port, issue(leaf.subject).cert)), leaf.fingerprint, 'and its refusal shows the fingerprint')
  }
})

t.test('a pinned certificate elsewhere in the chain admits no leaf', async t => {
  const intermediate = issue('intermediate', { issuer: root, isCa: true })
  const impostor = issue('impostor')
  const appended = await serve({ key: impostor.key, cert: impostor.cert + factory.cert })
  t.match(await outcome(appAt(appended.port, factory.cert)), /^Its certificate is refused/)

  const { port } = await serve(issue('nas', { issuer: intermediate, names: ['nas.example'] }))
  const ca = certificateBlocks(intermediate.cert)[0]!
  t.match(await outcome(appAt(port, ca)), /not valid for 127.0.0.1 .*the names DNS:nas.example/)
  t.equal(await outcome(appAt(port, ca, 'nas.example')), 'passes', 'it still is a CA for the right name')
})

for (const maxVersion of ['TLSv1.2', 'TLSv1.3'] as const) {
  t.test(`a server with the same ticket keys and another certificate is refused, with ${maxVersion}`, async t => {
    const options = { maxVersion, ticketKeys: Buffer.alloc(48, 1) }
    const { server, port } = await serve(factory, options)
    server.on('secureConnection', (socket: TLSSocket) => socket.end('x'))
    const app = appAt(port, factory.cert)
    const first = await dialApp(app, 30_000)
    if (!first.ok) throw new Error(first.tlsFault?.text)
    await once(first.stream, 'data')
    first.stream.destroy()
    const { cert, key } = issue('factory')
    server.setSecureContext({ cert, key, ...options })
    t.match(await outcome(app), /^Its certificate is refused/)
  })

  t.test(`the health check names the demand for a client certificate, with ${maxVersion}`, async t => {
    const { port } = await serve(factory, { maxVersion, requestCert: true, ca: root.cert })
    const config = { isthmus_app_url: `https://${address}:${port}`, isthmus_app_ca: factory.cert }
    t.match(await probeTlsApp(ProxyConfig.parse({ config })), { status: 'critical', output: /It demands a client certificate: .*alert/ })
  })
}

t.test('the certificate of a renegotiation is verified too', async t => {
  const next = issue('factory')
  const secureOptions = constants.SSL_OP_NO_SESSION_RESUMPTION_ON_RENEGOTIATION
  const { server, port } = await serve(factory, { maxVersion: 'TLSv1.2', secureOptions })
  server.on('secureConnection', (socket: TLSSocket) =>
    socket.once('data', () => {
      socket.setKeyCert({ cert: next.cert, key: next.key })
      socket.renegotiate({}, () => socket.write('x'))
    }),
  )
  const firstEvent = async (ca: string) => {
    const dialed = await dialApp(appAt(port, ca), 30_000)
    if (!dialed.ok) throw new Error(dialed.tlsFault?.text)
    dialed.stream.write('x')
    const event = await Promise.race(['data', 'close'].map(name => once(dialed.stream, name).then(() => name)))
    dialed.stream.destroy()
    return event
  }
  t.equal(await firstEvent(factory.cert + next.cert), 'data', 'a pinned one passes')
  t.equal(await firstEvent(factory.cert), 'close', 'another one closes the connection')
})

t.test('a connection loses its pin only if its own certificate leaves the file', async t => {
  const { port } = await serve(factory)
  const dialed = await dialApp(appAt(port, root.cert + factory.cert), 30_000)
  if (!dialed.ok) throw new Error(dialed.tlsFault?.text)
  t.equal(hasLostPin(dialed.stream, appAt(port, factory.cert)), false)
  t.equal(hasLostPin(dialed.stream, appAt(port, root.cert)), true)
  dialed.stream.destroy()
})
