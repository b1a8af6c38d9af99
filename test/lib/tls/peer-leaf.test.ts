// No key in a certificate ends the process. A failure is a crash of this file, on a Node that crashing-nodes.ts lists or should list.
import { execFileSync } from 'node:child_process'
import { X509Certificate } from 'node:crypto'
import { once } from 'node:events'
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { duplexPair } from 'node:stream'
import { connect, createServer, type ConnectionOptions, type TlsOptions, type TLSSocket } from 'node:tls'
import t, { type Test } from 'tap'
import { peerLeaf } from '../../../src/lib/tls/peer-leaf.ts'
import { withTrust } from '../../../src/lib/tls/tls-trust.ts'
import { needsOpenssl } from '../../support/needs.ts'
import { temporaryDirectory } from '../../support/temporary-directory.ts'

const skip = needsOpenssl()
const cwd = temporaryDirectory('curves')

function issue(name: string, curve: string, issuer?: string) {
  const signer = issuer ? ` -CA ${issuer} -CAkey ${issuer}.key` : ''
  const args = `req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:${curve} -subj /O=Corp/CN=${name} -out ${name} -keyout ${name}.key${signer}`
  execFileSync('openssl', args.split(' '), { cwd, stdio: 'pipe' })
  return { cert: readFileSync(join(cwd, name), 'utf8'), key: readFileSync(join(cwd, `${name}.key`), 'utf8') }
}

/** TLS 1.2 lets every supported Node use a brainpool key. */
async function handshake(t: Test, ofServer: TlsOptions, ofClient: ConnectionOptions) {
  const common = { maxVersion: 'TLSv1.2', ecdhCurve: 'P-256:brainpoolP256r1' } as const
  const [near, far] = duplexPair()
  t.teardown(() => void (near.destroy(), far.destroy()))
  const server = createServer({ ...common, ...ofServer, requestCert: true, rejectUnauthorized: false })
  const accepted = once(server, 'secureConnection') as Promise<[TLSSocket]>
  server.emit('connection', far)
  const { secureContext: _context, ...trust } = withTrust({ host: 'app', ...ofClient })
  const client = connect({ ...common, ...trust, socket: near }).on('error', () => {})
  await once(client, 'secureConnect')
  return { client, atServer: (await accepted)[0].on('error', () => {}) }
}

t.test("a client's brainpool certificate is read", { skip }, async t => {
  const [app, guest] = [issue('app', 'P-256'), issue('guest', 'brainpoolP256r1')]
  const { atServer } = await handshake(t, app, { ...guest, ca: app.cert })
  t.equal(peerLeaf(atServer)?.fingerprint256, new X509Certificate(guest.cert).fingerprint256)
  t.match(atServer.getPeerCertificate(), { subject: { O: 'Corp', CN: 'guest' } }, 'also by a library')
})

t.test("a server's name is checked, whatever the curves of its chain", { skip }, async t => {
  for (const [ofCa, ofLeaf] of [
    ['brainpoolP256r1', 'P-256'],
    ['secp256k1', 'P-256'],
    ['P-256', 'brainpoolP256r1'],
  ] as const) {
    const [ca, app] = [issue('ca', ofCa).cert, issue('app', ofLeaf, 'ca')]
    const { client, atServer } = await handshake(t, app, { ca })
    t.ok(client.authorized, `a ${ofLeaf} leaf below a ${ofCa} CA is accepted`)
    t.equal(peerLeaf(atServer), undefined, 'the client has sent no certificate')
    await t.rejects(handshake(t, app, { ca, host: 'other' }), { code: 'ERR_TLS_CERT_ALTNAME_INVALID' }, 'but not for another name')
  }
})

t.test("an app in a sidecar's process still gets the issuers that it asks for", { skip }, async t => {
  const [ca, app] = [issue('ca', 'P-256').cert, issue('app', 'P-256', 'ca')]
  const { client } = await handshake(t, app, { ca })
  t.equal(client.getPeerCertificate(true).issuerCertificate.subject.CN, 'ca')
  t.equal(client.getPeerCertificate().nistCurve, 'P-256')
})
