/**
 * Identifies which caller of a guest has connected. A guest is a partner that calls with client certificates, and it registers each caller
 * by a pinned certificate (a pin) or by a DNS name or URI. The TLS handshake has already proved that the client holds the key of its
 * certificate. A pin is compared by fingerprint. A name is accepted only if OpenSSL has verified the chain against the guest's CAs, because
 * `isTrustedChain` ignores name constraints, path lengths and critical extensions.
 */
import { generateKeyPairSync, type X509Certificate } from 'node:crypto'
import type { TLSSocket } from 'node:tls'
import { isIssuedBy } from '../../../lib/tls/certificate-chain.ts'
import { decode, encode, kindOf, membersOf, pem } from '../../../lib/tls/der.ts'
import { peerLeaf } from '../../../lib/tls/peer-leaf.ts'
import { isUriName } from '../../../mesh/peering/guest.ts'
import type { GuestResource } from '../../../mesh/snapshot/snapshot.ts'
import { readBundle } from '../../identity/peer-identity.ts'

export interface GuestIdentity {
  caller: string
  leaf: X509Certificate
  isPinned: boolean
  validUntilMs: number
}

/**
 * A client that was not identified. `cause` is sent to the client, so it must not reveal anything about other callers. It is one of a small
 * set of texts.
 */
export interface Unidentified {
  cause: string
  leaf: X509Certificate | undefined
  /** True if the certificate is that of a registered caller, so that no stranger can have caused the refusal. */
  isRegistered?: boolean
}

const noIssuer = 'the client certificate is not registered for this host, or its intermediate certificates were not sent'
const chainErrors: Readonly<Record<string, string>> = {
  CERT_HAS_EXPIRED: 'the client certificate or its issuer has expired',
  CERT_NOT_YET_VALID: 'the client certificate or its issuer is not valid yet',
  INVALID_PURPOSE: 'the client certificate is not for client authentication (extended key usage clientAuth)',
  UNABLE_TO_VERIFY_LEAF_SIGNATURE: noIssuer,
  UNABLE_TO_GET_ISSUER_CERT_LOCALLY: noIssuer,
}

export class GuestCredentials {
  readonly cas: readonly X509Certificate[]
  readonly #pins: readonly X509Certificate[]
  /** Caller names, keyed by the fingerprint of a pinned certificate, or by a SAN as Node formats it (`DNS:…`, `URI:…`). */
  readonly #callers = new Map<string, string>()

  constructor({ cas, callers }: Pick<GuestResource, 'cas' | 'callers'>) {
    this.cas = readBundle(cas)
    this.#pins = callers.flatMap(each => readBundle(each.certificates))
    for (const { name, certificates, subjectAltNames } of callers) {
      for (const pin of readBundle(certificates)) this.#callers.set(pin.fingerprint256, name)
      for (const each of subjectAltNames) this.#callers.set(`${isUriName(each) ? 'URI' : 'DNS'}:${each}`, name)
    }
  }

  /**
   * Returns the trust anchors for the handshake. OpenSSL sends their names to the client. If that list is not empty, Go and Java clients
   * present only a certificate from a listed issuer. So a guest with only pinned certificates needs no anchors, but if it also has a CA,
   * the issuer of each pinned certificate must be listed too.
   */
  anchors(): string[] {
    if (this.cas.length === 0) return []
    const unlisted = this.#pins.filter(pin => !this.cas.some(ca => ca.subject === pin.issuer))
    const byIssuer = new Map(unlisted.map(pin => [pin.issuer, pin]))
    return [...this.cas.map(String), ...[...byIssuer.values()].flatMap(pin => issuerPlaceholder(pin) ?? [])]
  }

  /** True if the guest still has every CA among `anchors`, the trust anchors of an earlier handshake. */
  hasCasOf(anchors: readonly string[]): boolean {
    return readBundle(anchors).every(anchor => !anchor.ca || this.cas.some(each => each.fingerprint256 === anchor.fingerprint256))
  }

  #isRegistered(leaf: X509Certificate, isVerified: boolean): boolean {
    const isIssued = () => isVerified || this.cas.some(ca => isIssuedBy(leaf, ca))
    return this.#callers.has(leaf.fingerprint256) || (this.#callersNamedIn(leaf).size > 0 && isIssued())
  }

  identify(socket: TLSSocket, nowMs: number, leaf = peerLeaf(socket)): GuestIdentity | Unidentified {
    const refused = (cause: string) => ({ cause, leaf, isRegistered: leaf !== undefined && this.#isRegistered(leaf, socket.authorized) })
    if (leaf === undefined) return refused('no client certificate was presented')
    const pinned = this.#callers.get(leaf.fingerprint256)
    if (pinned === undefined && (this.cas.length === 0 || !socket.authorized)) {
      const known = this.cas.length > 0 ? chainErrors[String(socket.authorizationError)] : undefined
      return refused(known ?? 'the client certificate is not registered for this host')
    }
    const [caller, ...others] = pinned === undefined ? this.#callersNamedIn(leaf) : [pinned]
    if (caller === undefined) return refused('no DNS name or URI in the client certificate is registered for this host')
    if (others.length > 0) return refused('the client certificate has the names of several callers')
    const caEndMs = pinned === undefined ? Math.max(...this.cas.map(each => Date.parse(each.validTo))) : Infinity
    const validUntilMs = Math.min(Date.parse(leaf.validTo), caEndMs)
    if (!(nowMs < validUntilMs)) return refused(`the certificate of ${caller} has expired`)
    if (nowMs < Date.parse(leaf.validFrom)) return refused(`the certificate of ${caller} is not valid yet`)
    return { caller, leaf, isPinned: pinned !== undefined, validUntilMs }
  }

  #callersNamedIn({ subjectAltName = '' }: X509Certificate): Set<string> {
    // Node quotes and escapes a name that contains a comma, so such a name matches nothing.
    const names = subjectAltName.split(', ').map(each => (each.startsWith('DNS:') ? `DNS:${each.slice(4).toLowerCase()}` : each))
    return new Set(names.flatMap(each => (/^(?:DNS|URI):/.test(each) && this.#callers.get(each)) || []))
  }
}

/** Returns a certificate whose subject is the issuer of `pin`. Its private key is discarded, so no chain can lead to it. */
function issuerPlaceholder(pin: X509Certificate): string | undefined {
  const certificate = decode(pin.raw)
  const fields = membersOf(membersOf(certificate, 'sequence')?.[0], 'sequence')
  if (!certificate || !fields) return undefined
  // RFC 5280, 4.1: an optional version, then serial, signature, issuer, validity, subject and public key.
  const issuer = kindOf(fields[0]) === '[0]' ? 3 : 2
  // OpenSSL never tries a key of this type as an issuer. A failed signature check would abort a handshake that waits for more records.
  const { publicKey } = generateKeyPairSync('x25519')
  // Drop the extensions, so that the placeholder is not a CA. `hasCasOf` tells it from the guest's real CAs by that.
  fields.splice(issuer + 2, Infinity, fields[issuer]!, decode(publicKey.export({ type: 'spki', format: 'der' }))!)
  return pem('CERTIFICATE', encode(certificate))
}
