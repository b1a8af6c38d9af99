/** Verifies the signatures and dates of certificate chains. Name constraints, path lengths and critical extensions are left to OpenSSL. */
import type { X509Certificate } from 'node:crypto'

/** Maximum number of signature checks for one chain. */
const maxChecks = 64

/** True if `certificate` names `issuer` and has its signature. A root is issued by itself. */
export function isIssuedBy(certificate: X509Certificate, issuer: X509Certificate): boolean {
  return certificate.checkIssued(issuer) && certificate.verify(issuer.publicKey)
}

/**
 * True if a path from the leaf through the presented intermediates ends in one of `roots`, where every issuer is a CA, every signature is
 * valid, and no certificate is out of date.
 */
export function isTrustedChain(chain: readonly X509Certificate[], roots: readonly X509Certificate[], nowMs: number): boolean {
  return chainExpiryMs(chain, roots, nowMs) !== undefined
}

/**
 * The issuer that last verified each certificate's signature. Without this cache, every handshake and every new plan would repeat the
 * check.
 */
const signers = new WeakMap<X509Certificate, X509Certificate>()

/** When the first certificate of the trusted path expires. Undefined if there is no trusted path. */
export function chainExpiryMs(chain: readonly X509Certificate[], roots: readonly X509Certificate[], nowMs: number): number | undefined {
  const path = trustedPath(chain, roots, nowMs)
  return path && Math.min(...path.map(({ validTo }) => Date.parse(validTo)))
}

/** Returns the certificates from the leaf to its root. Undefined if there is no trusted path. */
export function trustedPath(
  chain: readonly X509Certificate[],
  roots: readonly X509Certificate[],
  nowMs: number,
): X509Certificate[] | undefined {
  const leaf = chain[0]
  if (!leaf || !inDate(leaf, nowMs)) return undefined
  const issuers = chain.slice(1)
  const used = new Set<X509Certificate>()
  let checks = 0
  const isValidLink = (certificate: X509Certificate, issuer: X509Certificate): boolean => {
    if (!issuer.ca || !inDate(issuer, nowMs) || !certificate.checkIssued(issuer)) return false
    checks += 1
    if (checks > maxChecks) return false
    try {
      if (signers.get(certificate) !== issuer && certificate.verify(issuer.publicKey)) signers.set(certificate, issuer)
      return signers.get(certificate) === issuer
    } catch {
      // The issuer has a key of an unsupported type. Anyone may send such a certificate along.
      return false
    }
  }
  const pathFrom = (certificate: X509Certificate): X509Certificate[] | undefined => {
    const root = roots.find(each => isValidLink(certificate, each))
    if (root) return [certificate, root]
    for (const issuer of issuers) {
      if (used.has(issuer) || !isValidLink(certificate, issuer)) continue
      used.add(issuer)
      const rest = pathFrom(issuer)
      if (rest) return [certificate, ...rest]
    }
    return undefined
  }
  return pathFrom(leaf)
}

function inDate(certificate: X509Certificate, nowMs: number): boolean {
  return Date.parse(certificate.validFrom) <= nowMs && nowMs <= Date.parse(certificate.validTo)
}
