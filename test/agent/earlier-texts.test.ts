// Each reader takes its field if there is one, and otherwise the sentence that 0.4.0 has sent or stored.
import t from 'tap'
import { accessorOfNode } from '../../src/agent/nodes/agentless/lost-proxies.ts'
import { bundleRefusal, streamRefusal } from '../../src/agent/mesh/peering/warnings.ts'
import { podOfToken } from '../../src/kubernetes/pod-login.ts'
import { joinedHostOf, joinTokenOf } from '../../src/mesh/acl/enrolled-tokens.ts'
import { AclToken } from '../../src/mesh/acl/records.ts'
import { causeOf } from '../../src/mesh/catalog/check-cause.ts'
import { HealthCheck } from '../../src/mesh/catalog/check.ts'
import { markOf } from '../../src/mesh/failures/failure-marks.ts'
import { expiryOf, wasDenied } from '../../src/mesh/sharing/share-state.ts'
import { grpcCodes } from '../../src/wire/peering/peer-stream.ts'
import { encodeCauses, ProxyNodeReport, withCauses } from '../../src/wire/proxies/proxy-node-report.ts'

const reworded = 'any other words'

await t.test('the refusals of a peer', async t => {
  t.equal(streamRefusal({ message: reworded, refusal: 'replaced' }), 'replaced', 'a stream, by its field')
  t.equal(streamRefusal({ message: 'the dialling server was replaced by another one, which was restored' }), 'replaced', 'by its text')
  t.equal(bundleRefusal({ code: grpcCodes.alreadyExists, message: reworded }).cause, 'other-peer', 'a bundle, by its code')
  const earlier = (message: string) => bundleRefusal({ code: grpcCodes.internal, message: `upsert error: ${message}` }).cause
  t.equal(earlier('trust domain "a.consul" belongs to another peer'), 'other-peer', 'by its text')
  t.equal(earlier('its keys were refused, because a copy of the host may have them'), 'refused-keys', 'refused keys, by their text')
})

await t.test('the cause of a check', async t => {
  const cause = { kind: 'other-listener', detail: '127.0.0.9:80' }
  t.strictSame(causeOf({ output: reworded, cause }), cause, 'by its field')
  t.strictSame(causeOf({ output: 'connection refused; the port is open only on 127.0.0.9:80' }), cause, 'by its output')
  const tls = 'Its certificate is refused: certificate has expired (CERT_HAS_EXPIRED).'
  t.strictSame(causeOf({ output: `TLS connect https://a:443: ${tls}` }), { kind: 'tls-wrong-dates', detail: tls }, 'a TLS fault')
  t.strictSame(causeOf({ output: 'The pod is terminating, and still serves' }), { kind: 'pod-serving' }, 'a pod')
  t.equal(causeOf({ output: reworded }), undefined, 'another output has none')
  const report = ProxyNodeReport.parse({ id: 'a', checks: [{}, { cause }] })
  const received = withCauses([HealthCheck.parse({}), HealthCheck.parse({})], encodeCauses(report))
  t.strictSame(received.map(causeOf), [undefined, cause], 'an agentless proxy sends it beside its report')
})

await t.test('the mark of a failed call', async t => {
  t.strictSame(markOf({ detail: reworded, mark: { kind: 'subset' } }), { kind: 'subset' }, 'by its field')
  t.strictSame(markOf({ detail: 'own gateway 127.0.0.1:8443: timeout' }), { kind: 'own-gateway' }, 'by its detail')
  const refused = 'ECONNREFUSED; the port is open only on [::1]:80'
  t.strictSame(markOf({ detail: refused }), { kind: 'other-listener', at: '[::1]:80' }, 'with an address')
})

await t.test('the origin of a token', async t => {
  const originOf = (token: AclToken) => [joinTokenOf(token), joinedHostOf(token)]
  t.strictSame(originOf(AclToken.parse({ description: reworded, joinTokenId: 'j1', joinedHost: 'b' })), ['j1', 'b'], 'by its fields')
  const description = 'enrolled with the join token j1, operator of "isthmus up" on b'
  t.strictSame(originOf(AclToken.parse({ description })), ['j1', 'b'], 'by its description')
  const [pod, loginMeta] = [
    { namespace: 'shop', name: 'api', uid: 'u' },
    { pod: 'shop/api', uid: 'u' },
  ]
  t.strictSame(podOfToken(AclToken.parse({ description: reworded, loginMeta })), pod, 'a pod, by its field')
  t.strictSame(
    podOfToken(AclToken.parse({ description: `token created via login: ${JSON.stringify(loginMeta)}` })),
    pod,
    'by its description',
  )
  t.equal(accessorOfNode(HealthCheck.parse({ notes: reworded, accessorId: 'a' })), 'a', "a node's token, by its field")
  t.equal(accessorOfNode(HealthCheck.parse({ notes: 'Registered with the token a' })), 'a', 'by its notes')
})

await t.test('the expiry of a share', async t => {
  const expiredAt = '2027-01-04T19:54:40Z'
  const [stored, description] = [{ action: 'deny', description: reworded, expiredAt }, `expired at ${expiredAt} (denied; GET)`]
  t.equal(expiryOf(stored), expiredAt, 'by its field')
  t.equal(expiryOf({ action: 'deny', description }), expiredAt, 'by its description')
  t.ok(wasDenied({ ...stored, isAlsoDenied: true }), 'a further denial, by its field')
  t.ok(wasDenied({ ...stored, description }), 'and one that an earlier server has added to the description')
})
