/**
 * An input is read as a guest's host name, as a registered name, as a pin or CA, and as the name in a client's certificate. A host name has one reading,
 * `checkedGuest` throws only a MeshError, a gateway can load what it accepts, and only the exact name identifies a caller.
 */
import assert from 'node:assert/strict'
import { generateKeyPairSync, X509Certificate } from 'node:crypto'
import { createSecureContext, type TLSSocket } from 'node:tls'
import { checkedGuest, describeCertificate } from '../../../src/agent/mesh/peering/guest-certificates.ts'
import { oids, pem, sequence, tagged } from '../../../src/lib/tls/der.ts'
import { guestHost, guestHostProblem, guestNamePattern, parseGuestHost } from '../../../src/mesh/names/guest-names.ts'
import type { Guest } from '../../../src/mesh/peering/guest.ts'
import { GuestCredentials } from '../../../src/proxy/gateway/guests/guest-identity.ts'
import { extension, issue } from '../../support/partner-pki.ts'
import { unlessRejected } from '../input.ts'

export const covers = ['mesh/names/guest-names.ts', 'agent/mesh/peering/guest-certificates.ts', 'proxy/gateway/guests/guest-identity.ts']

const domain = 'guests.example'
const [dnsName, uri] = ['billing.example', 'spiffe://example/billing']
const keys = generateKeyPairSync('ec', { namedCurve: 'P-256' })
const root = issue('root', { isCa: true })
const verified = { authorized: true } as TLSSocket
const guestWith = (certificates: string[], subjectAltNames: string[], cas = [root.cert]): Guest => ({
  cas,
  callers: [{ name: 'billing', certificates, subjectAltNames }],
})
const checked = (guest: Guest) => unlessRejected(() => checkedGuest(guest, undefined, Date.now()))
const credentials = new GuestCredentials(guestWith([], [dnsName, uri]))

export const seeds = () => [
  ...[`api--acme.${domain}`, 'a--b acme', `${uri}\0`, dnsName, uri, `x, DNS:${dnsName}`, `x", URI:${uri}`].map(text => Buffer.from(text)),
  ...[root, issue('pin', { names: [dnsName], usages: [oids.clientAuth] })].map(each => new X509Certificate(each.cert).raw),
]

export function fuzz(input: Buffer): boolean {
  const text = input.toString('latin1')
  checkHost(text)
  if (input[0] === 0x30 && checkCertificate(pem('CERTIFICATE', input))) return true
  // The tags of an email address, a DNS name and a URI.
  const leaves = [1, 2, 6].map(tag => leafWith(tag, input))
  const expected = [false, text.toLowerCase() === dnsName, text === uri]
  assert.deepEqual(
    leaves.map(leaf => identifies(credentials, leaf)),
    expected,
  )
  const guest = checked(guestWith([], [text]))
  if (guest)
    assert.ok(
      leaves.some(leaf => identifies(new GuestCredentials(guest), leaf)),
      'a registered name can be matched',
    )
  return guest !== undefined
}

function checkHost(text: string): void {
  const parsed = parseGuestHost(text, domain)
  if (parsed?.guest) assert.equal(`${parsed.service}--${parsed.guest}.${domain}`, text)
  const [service = '', guest = ''] = text.toLowerCase().split(' ')
  if (guestNamePattern.test(guest) && !guestHostProblem(service, guest))
    assert.deepEqual(parseGuestHost(guestHost(service, guest, domain), domain), { service, guest })
}

function checkCertificate(text: string): boolean {
  const accepted = [guestWith([text], []), guestWith([], [dnsName], [text])].flatMap(each => checked(each) ?? [])
  for (const guest of accepted) {
    for (const each of [...guest.cas, ...guest.callers[0]!.certificates]) describeCertificate(each)
    createSecureContext({ ca: new GuestCredentials(guest).anchors() })
  }
  return accepted.length > 0
}

function leafWith(tag: number, name: Buffer): X509Certificate {
  return new X509Certificate(issue('leaf', { keys, extensions: [extension(oids.subjectAltName, false, sequence(tagged(tag, name)))] }).cert)
}

function identifies(by: GuestCredentials, leaf: X509Certificate): boolean {
  return 'caller' in by.identify(verified, Date.now(), leaf)
}
