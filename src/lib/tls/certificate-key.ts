/** Describes the key of an untrusted certificate. */
import type { AsymmetricKeyDetails, X509Certificate } from 'node:crypto'

/** Returns undefined if the key is invalid, or of a type that this Node does not know. */
export function keyOf(certificate: X509Certificate): (AsymmetricKeyDetails & { type: string }) | undefined {
  try {
    const key = certificate.publicKey
    // The export throws for an EC point at infinity, on which `asymmetricKeyDetails` would abort the process.
    key.export({ type: 'spki', format: 'der' })
    return key.asymmetricKeyType && { ...key.asymmetricKeyDetails, type: key.asymmetricKeyType }
  } catch {
    return undefined
  }
}
