/**
 * Creates the key of a proxy or a node and the request to sign its certificate. The key leaves the process only for its own
 * directory. The request has an empty subject and one URI SAN.
 */
import { createPublicKey, generateKeyPair, sign, type KeyObject } from 'node:crypto'
import { promisify } from 'node:util'
import { bits, boolean, decode, encode, explicit, integer, nothing, octets, oid, oids, pem, sequence, set, tagged } from './der.ts'

const generate = promisify(generateKeyPair)

/** Tags of uniformResourceIdentifier (RFC 5280 4.2.1.6) and of the attributes (RFC 2986 4.1). */
const tags = { uri: 6, attributes: 0 } as const

/** A new ECDSA P-256 key. */
export async function createKey(): Promise<KeyObject> {
  return (await generate('ec', { namedCurve: 'P-256' })).privateKey
}

/** Creates a PKCS#10 request (RFC 2986) for `uri` as PEM. */
export function createCsr(key: KeyObject, uri: string): string {
  const spki = createPublicKey(key).export({ type: 'spki', format: 'der' })
  const san = encode(sequence(tagged(tags.uri, Buffer.from(uri))))
  // The extension is critical, because the subject is empty (RFC 5280 4.2.1.6).
  const extension = sequence(oid(oids.subjectAltName), boolean(true), octets(san))
  const attribute = sequence(oid(oids.extensionRequest), set(sequence(extension)))
  const info = sequence(integer(0), sequence(), decode(spki)!, explicit(tags.attributes, attribute))
  const algorithm = key.asymmetricKeyType === 'rsa' ? sequence(oid(oids.rsaWithSha256), nothing()) : sequence(oid(oids.ecdsaWithSha256))
  const signature = sign('sha256', encode(info), key)
  return pem('CERTIFICATE REQUEST', encode(sequence(info, algorithm, bits(signature))))
}
