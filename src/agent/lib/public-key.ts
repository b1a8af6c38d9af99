/** Parses an untrusted public key. Throws if it is invalid. */
import { createPublicKey, type KeyObject } from 'node:crypto'

export function parsePublicKey(input: Parameters<typeof createPublicKey>[0]): KeyObject {
  const key = createPublicKey(input)
  // Node parses an EC point at infinity, then aborts the process in `asymmetricKeyDetails` or a JWK export. This export throws instead.
  key.export({ type: 'spki', format: 'der' })
  return key
}
