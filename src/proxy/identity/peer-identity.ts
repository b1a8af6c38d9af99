/**
 * Authenticates the other end of a TLS connection. `authenticate` accepts a certificate chain only if it leads from the leaf to a root of
 * the trust domain and partition in the leaf's URI SAN. Node's own check may accept the roots of every peer, so without this one a certificate
 * signed by peer B could claim an identity of peer A. Requests are authorized by the resulting `PeerIdentity`.
 */
import { X509Certificate } from 'node:crypto'
import { LRUCache } from 'lru-cache'
import { chainExpiryMs, isTrustedChain } from '../../lib/tls/certificate-chain.ts'
import { certificateBlocks } from '../../lib/tls/pem.ts'
import { parseSpiffeId, partitionOfId, realmOf, trustDomainOf, type Identity } from '../../mesh/names/spiffe.ts'
import { isRevoked, type CertificateRevocation } from '../../mesh/names/revoked-certificates.ts'

export interface PeerIdentity {
  /** The SPIFFE id, byte for byte as in the certificate. */
  uri: string
  trustDomain: string
  realm: string
  /** Undefined if the path of the SPIFFE id has no form that Consul uses. Such a caller is authenticated, but no intention allows it. */
  identity: Identity | undefined
  /** Leaf first. Issuers may be left out if a root has signed the leaf (peer-chain.ts). */
  chain: readonly X509Certificate[]
  /** Wall-clock time at which the first certificate of the verified path expires, and with it this identity. See renewal.ts. */
  validUntilMs: number
}

/** Parsed CA certificates by PEM block. Every plan contains the same roots again. */
const parsed = new LRUCache<string, X509Certificate>({ max: 1024 })

/**
 * Parsed certificates of the bundles in use. This second cache is needed because the bundles may have more certificates than `parsed`
 * holds.
 */
const bundles = new WeakMap<readonly string[], readonly X509Certificate[]>()

/** Parses the PEM certificates of a bundle and skips text that is not a certificate. `pems` must not be changed afterwards. */
export function readBundle(pems: readonly string[]): readonly X509Certificate[] {
  let certificates = bundles.get(pems)
  if (certificates === undefined) bundles.set(pems, (certificates = parseBundle(pems)))
  return certificates
}

function parseBundle(pems: readonly string[]): X509Certificate[] {
  const certificates: X509Certificate[] = []
  for (const pem of pems) {
    for (const block of certificateBlocks(pem)) {
      const known = parsed.get(block)
      if (known) {
        certificates.push(known)
        continue
      }
      try {
        const certificate = new X509Certificate(block)
        if (certificate.ca) parsed.set(block, certificate)
        certificates.push(certificate)
      } catch {
        // Not a certificate.
      }
    }
  }
  return certificates
}

/**
 * Characters that are not allowed in a URI or that delimit X-Forwarded-Client-Cert. An app could read another identity from a URI that
 * contains them.
 */
const ambiguous = /[^!-~]|[,;"]/

/**
 * The only URI SAN of a certificate. Undefined if there is none or more than one, if it contains ambiguous characters, or if Node had to
 * quote any name. DNS and IP names are ignored.
 */
export function spiffeUriOf(leaf: X509Certificate): string | undefined {
  const text = leaf.subjectAltName
  if (text === undefined || text.includes('"')) return undefined
  const uris = text.split(', ').filter(name => name.startsWith('URI:'))
  return uris.length === 1 && !ambiguous.test(uris[0]!) ? uris[0]!.slice(4) : undefined
}

/** Returns the roots of a realm, which is a trust domain and partition. Returns undefined if callers from that realm may not connect. */
export type RootsOf = (realm: string, trustDomain: string) => readonly X509Certificate[] | undefined

/** Returns the identity that a certificate chain proves, or the reason why it proves none. */
export function authenticate(
  chain: readonly X509Certificate[],
  rootsOf: RootsOf,
  nowMs: number,
): { ok: true; tlsPeer: PeerIdentity } | { ok: false; reason: 'no-certificate' | 'no-identity' | 'unknown-trust-domain' | 'untrusted' } {
  const leaf = chain[0]
  if (!leaf) return { ok: false, reason: 'no-certificate' }
  const uri = spiffeUriOf(leaf)
  const trustDomain = uri === undefined ? undefined : trustDomainOf(uri)
  if (uri === undefined || trustDomain === undefined || leaf.ca) return { ok: false, reason: 'no-identity' }
  const realm = realmOf(trustDomain, partitionOfId(uri))
  const roots = rootsOf(realm, trustDomain)
  if (!roots) return { ok: false, reason: 'unknown-trust-domain' }
  const validUntilMs = chainExpiryMs(chain, roots, nowMs)
  if (validUntilMs === undefined) return { ok: false, reason: 'untrusted' }
  return { ok: true, tlsPeer: { uri, trustDomain, realm, identity: parseSpiffeId(uri), chain, validUntilMs } }
}

/** `revoked` must be the revocations of the leaf's own cluster. */
export function isRevokedLeaf(revoked: readonly CertificateRevocation[] | undefined, leaf: X509Certificate, uri: string): boolean {
  return revoked !== undefined && isRevoked(revoked, leaf.serialNumber, partitionOfId(uri))
}

/**
 * Explains a chain that is refused only because a certificate is expired or not valid yet. Undefined if the chain is trusted, or would
 * not be trusted on any date.
 */
export function dateFault(chain: readonly X509Certificate[], roots: readonly X509Certificate[], nowMs: number): DateFault | undefined {
  const faults = [...chain, ...roots].flatMap((certificate, i): (DateFault & { boundMs: number })[] => {
    const [fromMs, untilMs] = [Date.parse(certificate.validFrom), Date.parse(certificate.validTo)]
    if (fromMs <= nowMs && nowMs <= untilMs) return []
    const early = nowMs < fromMs
    const boundMs = early ? fromMs : untilMs
    const date = new Date(boundMs).toISOString()
    const text = `${i === 0 ? '' : 'the issuer of '}its certificate ${early ? `is not valid before ${date}` : `expired at ${date}`}`
    return [{ early, text, boundMs }]
  })
  const decisive = faults.find(({ boundMs }) => isTrustedChain(chain, roots, boundMs))
  return decisive && { early: decisive.early, text: decisive.text }
}

export interface DateFault {
  /** True if the certificate is not valid yet, false if it has expired. */
  early: boolean
  /** A phrase with the date, to follow the server's name in an error message. */
  text: string
}
