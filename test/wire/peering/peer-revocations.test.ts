/** The revoked certificates in a trust bundle: what a cluster sends, and what it accepts. */
import { BinaryWriter } from '@bufbuild/protobuf/wire'
import t from 'tap'
import type { CertificateRevocation } from '../../../src/mesh/names/revoked-certificates.ts'
import { PeeringTrustBundle } from '../../../src/wire/gen/peering.ts'
import { listForPeers, peerRevocationLimits, revocationsOf, withRevocations } from '../../../src/wire/peering/peer-revocations.ts'
import * as fc from '../../support/fast-check.ts'

const { marks: maxMarks, bytes: maxBytes } = peerRevocationLimits
const marks = (count: number) => Array.from({ length: count }, (_, i) => i.toString(16).padStart(12, '0'))
const revocation = (position: number, count: number, partition = 'default') => ({ partition, marks: marks(count), position, untilMs: 1 })
const bundle = PeeringTrustBundle.fromPartial({ TrustDomain: 'a.consul' })
const received = (sent: PeeringTrustBundle) => revocationsOf(PeeringTrustBundle.decode(PeeringTrustBundle.encode(sent).finish()))
const accepted = (revoked: CertificateRevocation[]) =>
  received(withRevocations(bundle, { revocations: { id: 'x', revoked } }))?.revocations.revoked

void t.test("a peer gets the revocations that apply to its partition, and no other partition's", async t => {
  const stored = [revocation(1, 1), revocation(2, 1, 'shop'), revocation(3, 1, 'bank')]
  t.strictSame(listForPeers(stored, 'shop').list.revoked, stored.slice(0, 2))
})

void t.test('above the limit, the newest revocations are left out', async t => {
  const { list, isComplete } = listForPeers([revocation(1, maxMarks - 1), revocation(2, 2), revocation(3, 1)], 'default')
  t.strictSame(list.revoked, [revocation(1, maxMarks - 1), revocation(2, 1)], 'earlier revocations stay')
  t.equal(isComplete, false, 'the sender knows that the list is incomplete')
})

void t.test('the largest list that a cluster sends is accepted', async t => {
  const partition = 'p'.repeat(64)
  const stored = Array.from({ length: maxMarks }, (_, i) => ({ ...revocation(2 ** 52 + i, 1, partition), untilMs: Date.now() }))
  const { list, isComplete } = listForPeers(stored, partition)
  t.equal(isComplete, true, 'nothing is left out')
  t.equal(accepted(list.revoked)?.length, maxMarks, 'the peer reads all of it')
})

void t.test('an oversized or malformed list is ignored', async t => {
  t.equal(accepted([revocation(1, maxMarks + 1)]), undefined, 'too many marks')
  t.equal(accepted(Array.from({ length: maxMarks + 1 }, () => revocation(1, 0))), undefined, 'too many revocations without marks')
  t.equal(accepted([revocation(1, 1, 'p'.repeat(maxBytes))]), undefined, 'too many bytes')
  t.equal(accepted([{ ...revocation(1, 1), marks: ['not a mark'] }]), undefined, 'a malformed mark')
  t.equal(accepted([revocation(Number.NaN, 1)]), undefined, 'a malformed position')
})

void t.test('no content of the field makes the parser throw', async () => {
  const contents = fc.oneof(
    fc.uint8Array(),
    fc.jsonValue().map(revoked => Buffer.from(JSON.stringify({ revocations: { id: 'x', revoked } }))),
  )
  const withField = (content: Uint8Array) => ({ ...bundle, _unknownFields: { 8002: [new BinaryWriter().bytes(content).finish()] } })
  await fc.assert(fc.property(contents, content => (received(withField(content))?.revocations.id ?? 'x') === 'x'))
})
