/** Names a certificate in the way that commands show and accept it. */
import { X509Certificate } from 'node:crypto'

/** Returns the SHA-256 fingerprint as `openssl x509 -fingerprint -sha256` prints it. Throws if `pem` is not a certificate. */
export function fingerprintOf(pem: string): string {
  return new X509Certificate(pem).fingerprint256
}
