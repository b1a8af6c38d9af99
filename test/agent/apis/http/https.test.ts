/** The HTTP API over TLS: the same API with the same limits, and a certificate of the cluster where no files are set. */
import { once } from 'node:events'
import { writeFileSync } from 'node:fs'
import { Agent as HttpsAgent, request, type RequestOptions } from 'node:https'
import { connect } from 'node:net'
import { join } from 'node:path'
import type { ConnectionOptions, TLSSocket } from 'node:tls'
import t, { type Test } from 'tap'
import { startAgent } from '../../../../src/agent/agent.ts'
import { silentLogger } from '../../../../src/lib/log.ts'
import { Mint } from '../../../support/mint.ts'
import { temporaryDirectory } from '../../../support/temporary-directory.ts'
import { until, within } from '../../../support/until.ts'
import { isthmus } from '../../../cli/harness.ts'

interface Answer {
  status: number
  text: string
  headers: Record<string, unknown>
  serial: string
  names: string
}

async function scene(t: Test, more: Record<string, unknown> = {}) {
  const directory = temporaryDirectory('https')
  const file = join(directory, 'agent.json')
  const write = (settings: object) =>
    writeFileSync(
      file,
      JSON.stringify({
        bind_addr: '127.0.0.1',
        node_name: 'alpha',
        ports: { http: 0, https: 0, dns: -1, grpc: -1, grpc_tls: 0 },
        ...settings,
      }),
    )
  write(more)
  const agent = await startAgent({ dev: true, files: [file], env: {} }, { logger: silentLogger() })
  t.teardown(() => agent.close())
  const roots = async () => (await fetch(`${agent.httpUrl}/v1/connect/ca/roots?pem=true`)).text()
  const ca = await roots()
  const get = (path: string, options: RequestOptions & ConnectionOptions = {}) =>
    new Promise<Answer>((resolve, reject) => {
      const outgoing = request(`${agent.httpsUrl}${path}`, { ca, agent: false, servername: 'localhost', ...options }, incoming => {
        const { serialNumber: serial, subjectaltname: names = '' } = (incoming.socket as TLSSocket).getPeerCertificate()
        let text = ''
        incoming.on('data', chunk => (text += String(chunk)))
        incoming.on('end', () => resolve({ status: incoming.statusCode!, headers: incoming.headers, text, serial, names }))
      })
      outgoing.on('error', reject)
      outgoing.end()
    })
  return { agent, write, get, ca }
}

void t.test('without files the certificate is one of the cluster, and follows its roots', async t => {
  const { agent, get } = await scene(t)
  const before = await get('/v1/status/leader')
  t.match(before, { status: 200, text: /^"127\.0\.0\.1:\d+"/, headers: { 'x-content-type-options': 'nosniff' } })
  for (const name of ['DNS:localhost', 'DNS:server.dc1.consul', 'DNS:alpha.server.dc1.consul', 'IP Address:127.0.0.1'])
    t.ok(before.names.includes(name), name)
  // Another key type makes another root.
  const body = JSON.stringify({ Provider: 'consul', Config: { PrivateKeyType: 'ec', PrivateKeyBits: 384 } })
  t.equal((await fetch(`${agent.httpUrl}/v1/connect/ca/configuration`, { method: 'PUT', body })).status, 200)
  await until('the new certificate, which the old root vouches for', async () => (await get('/v1/status/leader')).serial !== before.serial)
})

void t.test('any name may stand in Host: the certificate is what a browser judges by', async t => {
  const { agent, get } = await scene(t)
  t.match(await get('/v1/agent/self', { headers: { host: 'consul.example.com' } }), { status: 200 })
  t.match(await get('/v1/agent/self', { headers: { host: 'consul.example.com', origin: 'https://evil.example' } }), { status: 403 })
  const plain = new URL(agent.httpUrl)
  const { request: plainRequest } = await import('node:http')
  const status = await new Promise(resolve =>
    plainRequest({ host: plain.hostname, port: plain.port, path: '/v1/agent/self', headers: { host: 'consul.example.com' } }, each => {
      each.resume()
      resolve(each.statusCode)
    }).end(),
  )
  t.equal(status, 403, 'over plain HTTP it may be a name that was pointed here')
})

void t.test('connections of one client are counted', async t => {
  const { get, ca } = await scene(t, { limits: { http_max_conns_per_client: 2 } })
  const keeping = new HttpsAgent({ keepAlive: true, ca })
  t.teardown(() => keeping.destroy())
  await Promise.all([1, 2].map(() => get('/v1/status/leader', { agent: keeping })))
  const headers = { 'x-content-type-options': 'nosniff' }
  t.match(await get('/v1/status/leader'), { status: 429, headers, text: /^Your IP is issuing too many concurrent connections/ })
  keeping.destroy()
  await until('there is room again', async () => (await get('/v1/status/leader')).status === 200)
})

void t.test('a reload takes over certificates and the demand for those of clients', async t => {
  const { agent, write, get } = await scene(t)
  const mint = new Mint()
  const ca = await mint.root('files')
  const { certPath, keyPath, certPem: cert, keyPem: key } = await mint.leaf(ca, { san: 'DNS:localhost,IP:127.0.0.1' })
  const files = { ca_file: ca.certPath, cert_file: certPath, key_file: keyPath }
  write({ tls: { defaults: { ...files, verify_incoming: true } } })
  await agent.reload()
  const headers = { 'x-content-type-options': 'nosniff' }
  t.match(await get('/v1/status/leader', { ca: ca.certPem }), { status: 403, headers, text: /verifies its clients/ })
  t.match(await get('/v1/status/leader', { ca: ca.certPem, cert, key }), { status: 200 })
  write({ node_meta: { a: 'b' }, tls: { defaults: { ...files, key_file: ca.keyPath } } })
  const refused = /^the key in \S+ is not that of the certificate in \S+;/
  await t.rejects(agent.reload(), { message: refused })
  const url = `${agent.httpUrl}/v1/agent/reload`
  const answer = await fetch(url, { method: 'PUT' })
  t.match([answer.status, await answer.text()], [500, refused])
  t.match(await isthmus(['reload', `-http-addr=${agent.httpUrl}`]), { code: 1, stderr: /the key in \S+ is not that of the certificate/ })
  const { Meta } = (await (await fetch(`${agent.httpUrl}/v1/agent/self`)).json()) as { Meta: Record<string, string> }
  t.notOk('a' in Meta, 'no other setting is applied')
  t.match(await get('/v1/status/leader', { ca: ca.certPem }), { status: 403 }, 'what does not fit changes nothing')
  write({})
  await agent.reload()
  t.match(await get('/v1/status/leader'), { status: 200 }, 'without files the cluster vouches again')
})

void t.test('connections that are still in their handshake do not delay the end of the agent', async t => {
  const { agent, get } = await scene(t, { limits: { https_handshake_timeout: '1h' } })
  const silent = connect(Number(new URL(agent.httpsUrl!).port), '127.0.0.1').on('error', () => undefined)
  t.teardown(() => silent.destroy())
  await once(silent, 'connect')
  // A later request that is answered shows that the connection has been accepted.
  await get('/v1/status/leader')
  await t.resolves(within('the end of the agent', agent.close()))
})
