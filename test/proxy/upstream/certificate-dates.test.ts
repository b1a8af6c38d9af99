/** A server whose certificate is not valid now, mostly because a clock is wrong: the sidecar that calls it says so, with the date. */
import { X509Certificate } from 'node:crypto'
import type { AddressInfo } from 'node:net'
import { createSecureContext, createServer } from 'node:tls'
import t from 'tap'
import { caCertificate, leafCertificate, newPrivateKey, privateKeyPem } from '../../../src/agent/identity/ca/certificate.ts'
import type { Logger } from '../../../src/lib/log.ts'
import type { UpstreamPlan } from '../../../src/mesh/plan/plan.ts'
import { DateWarning } from '../../../src/proxy/upstream/date-warning.ts'
import { dialTls } from '../../../src/proxy/upstream/dial.ts'

const dayMs = 86_400_000
const trustDomain = 'a.consul'
const spiffeId = `spiffe://${trustDomain}/ns/default/dc/dc1/svc/api`
/** Certificates count whole seconds. */
const now = Math.floor(Date.now() / 1000) * 1000
const from = (days: number, until = days + 10) => ({ notBeforeMs: now + days * dayMs, notAfterMs: now + until * dayMs })
type Validity = ReturnType<typeof from>

async function dialled({ ca, leaf, trusted = true }: { ca: Validity; leaf: Validity; trusted?: boolean }) {
  const [key, caKey, otherKey] = await Promise.all([0, 1, 2].map(() => newPrivateKey({ type: 'ec', bits: 256 })))
  const root = (signing: typeof caKey) => {
    const signer = { commonName: 'root', key: signing! }
    return caCertificate({ serial: 1, trustDomain, subject: 'root', publicKey: signing!, signer, validity: ca })
  }
  const cert = leafCertificate({ serial: 2, spiffeId, publicKey: key!, signer: { commonName: 'root', key: caKey! }, validity: leaf })
  const server = createServer({ cert, key: privateKeyPem(key!) }, socket => socket.on('error', () => {}))
  server.on('tlsClientError', () => {})
  await new Promise<void>(resolve => server.listen(0, '127.0.0.1', resolve))
  const { port } = server.address() as AddressInfo
  const rootPem = root(trusted ? caKey : otherKey)
  const context = () => createSecureContext({ ca: rootPem })
  const target = { sni: 'api', trustDomain, spiffeIds: new Set([spiffeId]), roots: [new X509Certificate(rootPem)], context }
  const outcome = await dialTls({ address: '127.0.0.1', port }, target, ['http/1.1'], 10_000)
  if (outcome.ok) outcome.stream.destroy()
  await new Promise(resolve => server.close(resolve))
  return outcome.ok ? 'accepted' : outcome.dateFault
}

void t.test('a certificate that is refused for its dates is told from one that no root has signed', async t => {
  const date = (days: number) => new Date(now + days * dayMs).toISOString()
  t.equal(await dialled({ ca: from(-1), leaf: from(-1) }), 'accepted')
  const early = { early: true, text: `its certificate is not valid before ${date(1)}` }
  t.same(await dialled({ ca: from(-1), leaf: from(1, 2) }), early)
  const expired = { early: false, text: `its certificate expired at ${date(-1)}` }
  t.same(await dialled({ ca: from(-5), leaf: from(-2, -1) }), expired)
  const issuer = { early: true, text: `the issuer of its certificate is not valid before ${date(1)}` }
  t.same(await dialled({ ca: from(1), leaf: from(-1) }), issuer)
  t.equal(await dialled({ ca: from(-1), leaf: from(1, 2), trusted: false }), undefined)
})

void t.test('the warning comes once for many attempts', t => {
  const lines: unknown[] = []
  const logger = { warn: (facts: object, text: string) => lines.push([facts, text]) } as unknown as Logger
  const warning = new DateWarning(logger)
  const plan = { name: 'api', resource: { peer: 'west' } } as UpstreamPlan
  const fault = { early: true, text: 'its certificate is not valid before 2030-01-01T00:00:00.000Z' }
  for (let i = 0; i < 3; i++) warning.warn(plan, '127.0.0.1:1', fault)
  t.match(lines, [
    [
      { upstream: 'api', peer: 'west', address: '127.0.0.1:1', reason: fault.text, now: /^20/ },
      'the certificate of a server is expired or not yet valid; check the clock of this host and of the server',
    ],
  ])
  t.equal(lines.length, 1)
  t.end()
})
