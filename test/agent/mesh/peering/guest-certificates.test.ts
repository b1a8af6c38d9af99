// Whatever file a partner sends, its own certificate is pinned, or the file is refused with the next step.
import { generateKeyPairSync, X509Certificate } from 'node:crypto'
import t from 'tap'
import { checkedGuest } from '../../../../src/agent/mesh/peering/guest-certificates.ts'
import { decode, encode, membersOf, pem, sequence } from '../../../../src/lib/tls/der.ts'
import { certificateBlocks } from '../../../../src/lib/tls/pem.ts'
import { guestInstructions } from '../../../../src/wire/sharing/guest-instructions.ts'
import { infinityKey } from '../../../support/infinity-key.ts'
import { issue } from '../../../support/partner-pki.ts'

const guestOf = (text: string) => ({ cas: [], callers: [{ name: 'billing', certificates: [text], subjectAltNames: [] }] })
const pinned = (text: string) =>
  new X509Certificate(checkedGuest(guestOf(text), undefined, Date.now()).callers[0]!.certificates[0]!).subject
const root = issue('root', { isCa: true })
const issuer = issue('issuing', { isCa: true, issuer: root })

t.test('the leaf of a chain is pinned', async t => {
  const leaf = issue('leaf', { issuer })
  t.equal(pinned(root.cert + issuer.cert + leaf.cert), 'CN=leaf', 'in any order')
  t.equal(pinned(root.cert + certificateBlocks(leaf.cert)[0]), 'CN=leaf', 'also if an intermediate is missing')
  t.throws(() => pinned(leaf.cert + issue('other').cert), /several unrelated certificates/)
  t.throws(() => pinned('-----BEGIN PKCS7-----'), /openssl pkcs7 -print_certs/)
})

t.test('a key that cannot connect is refused', async t => {
  const withKey = (options: object) => issue('leaf', { keys: generateKeyPairSync('ec', { namedCurve: 'P-256', ...options }) }).cert
  t.throws(() => pinned(withKey({ paramEncoding: 'explicit' })), /explicit curve parameters/)
  const unusual = new X509Certificate(withKey({ namedCurve: 'secp256k1' })).toString()
  t.throws(() => pinned(unusual), /the curve secp256k1/)
  t.doesNotThrow(() => checkedGuest(guestOf(unusual), guestOf(unusual), Date.now()), 'a stored one blocks no other change')
})

t.test('a key at infinity is refused, instead of aborting the agent', async t => {
  const [signed, ...signature] = membersOf(decode(new X509Certificate(root.cert).raw), 'sequence')!
  const atInfinity = sequence(...membersOf(signed, 'sequence')!.with(6, decode(infinityKey)!))
  t.throws(() => pinned(pem('CERTIFICATE', encode(sequence(atInfinity, ...signature)))), /is damaged/)
})

t.test('the instructions give an intermediate anchor in a form that every client trusts', async t => {
  const { Text } = guestInstructions('acme', { Domain: 'partners.example', Certificate: '', Gateways: [], Guests: [] }, [], issuer.cert)
  const printed = new X509Certificate(certificateBlocks(Text)[0]!)
  t.equal(printed.issuer, 'CN=issuing', 'it is self-issued')
  t.ok(printed.checkPrivateKey(issuer.privateKey), 'and has the same key')
})
