/**
 * Builds the certificates of a mesh as Consul does: CA certificates, self-signed or cross-signed, and leaves. Signatures always use
 * SHA-256.
 */
import {
  createHash,
  createPrivateKey,
  createPublicKey,
  generateKeyPair,
  randomBytes,
  sign,
  X509Certificate,
  type KeyObject,
} from 'node:crypto'
import { isIP } from 'node:net'
import { promisify } from 'node:util'
import { addressBytes } from '../../../lib/net/address-bytes.ts'
import { MeshError } from '../../../lib/errors.ts'
import { signingId } from '../../../mesh/names/spiffe.ts'
import {
  bits,
  boolean,
  bytesOf,
  decode,
  encode,
  explicit,
  integer,
  kindOf,
  membersOf,
  nothing,
  octets,
  oid,
  oidOf,
  oids,
  pem,
  printable,
  sequence,
  set,
  tagged,
  time,
  type Node,
} from '../../../lib/tls/der.ts'

export interface KeyKind {
  type: 'ec' | 'rsa'
  bits: number
}

export interface Validity {
  notBeforeMs: number
  notAfterMs: number
}

/** The issuing CA's name and key. */
export interface Signer {
  commonName: string
  key: KeyObject
  /** The CA's subject and key identifier, copied from its certificate if another program created that certificate. */
  written?: WrittenName
}

export interface WrittenName {
  subject: Node
  keyId: Buffer | undefined
}

/** Reads the subject and key identifier of a CA certificate. Certificates that it issues must repeat them byte for byte. */
export function writtenName(certPem: string): WrittenName {
  const parts = membersOf(membersOf(decode(new X509Certificate(certPem).raw), 'sequence')?.[0], 'sequence') ?? []
  // Fields: version, serial number, algorithm, issuer, validity, subject.
  const subject = parts[5]
  if (kindOf(parts[0]) !== '[0]' || !subject) throw new MeshError('invalid', 'the certificate is not X.509 version 3 in DER; reissue it')
  const extensions =
    membersOf(
      membersOf(
        parts.find(part => kindOf(part) === '[3]'),
        '[3]',
      )?.[0],
      'sequence',
    ) ?? []
  const found = extensions.map(each => membersOf(each, 'sequence') ?? []).find(each => oidOf(each[0]) === oids.subjectKeyIdentifier)
  const value = bytesOf(found?.at(-1), 'octets')
  return { subject, keyId: value && bytesOf(decode(value), 'octets') }
}

const curves: Record<number, string> = { 224: 'secp224r1', 256: 'prime256v1', 384: 'secp384r1', 521: 'secp521r1' }
const generate = promisify(generateKeyPair)

export async function newPrivateKey(kind: KeyKind): Promise<KeyObject> {
  const pair =
    kind.type === 'rsa' ? await generate('rsa', { modulusLength: kind.bits }) : await generate('ec', { namedCurve: curves[kind.bits]! })
  return pair.privateKey
}

/** A private key in Consul's formats: SEC1 for EC, PKCS#1 for RSA. */
export function privateKeyPem(key: KeyObject): string {
  return key.export({ format: 'pem', type: key.asymmetricKeyType === 'rsa' ? 'pkcs1' : 'sec1' })
}

/** A CA's common name: provider, a random id in base 36, and the start of the cluster's id. */
export function caCommonName(clusterId: string): string {
  return `pri-${randomBytes(5).readUIntBE(0, 5).toString(36)}.consul.ca.${clusterId.slice(0, 8)}.consul`
}

export function caCertificate(options: {
  serial: number
  trustDomain: string
  subject: string | WrittenName
  publicKey: KeyObject
  signer: Signer
  validity: Validity
}): string {
  const { serial, subject, publicKey, signer, validity } = options
  // digitalSignature, keyCertSign, cRLSign. No path length, which would forbid the cross-signed root.
  const extensions = [
    extension(oids.keyUsage, true, bits(Buffer.from([0x86]), 1)),
    extension(oids.basicConstraints, true, sequence(boolean(true))),
    ...keyIdentifiers(publicKey, signer, typeof subject === 'string' ? undefined : subject.keyId),
    extension(oids.subjectAltName, false, sequence(uri(signingId(options.trustDomain)))),
  ]
  return certificate({ serial, subject: typeof subject === 'string' ? subject : subject.subject, publicKey, signer, validity, extensions })
}

export function leafCertificate(options: {
  serial: number | bigint
  spiffeId: string
  /** Subject alternative names. IP addresses among them become IP SANs. */
  dnsNames?: string[]
  publicKey: KeyObject
  signer: Signer
  validity: Validity
}): string {
  const { serial, publicKey, signer, validity } = options
  const hostName = (name: string) => (isIP(name) === 0 ? tagged(2, Buffer.from(name, 'latin1')) : tagged(7, addressBytes(name)))
  const names = [...(options.dnsNames ?? []).map(hostName), uri(options.spiffeId)]
  const extensions = [
    // digitalSignature, keyEncipherment, dataEncipherment, keyAgreement.
    extension(oids.keyUsage, true, bits(Buffer.from([0xb8]), 3)),
    extension(oids.extendedKeyUsage, false, sequence(oid(oids.clientAuth), oid(oids.serverAuth))),
    extension(oids.basicConstraints, true, sequence()),
    ...keyIdentifiers(publicKey, signer),
    // Critical, because the subject is empty (RFC 5280, 4.2.1.6).
    extension(oids.subjectAltName, true, sequence(...names)),
  ]
  return certificate({ serial, subject: '', publicKey, signer, validity, extensions })
}

/** Consul's key identifier: SHA-256 of the SubjectPublicKeyInfo, 32 bytes. */
export function keyId(key: KeyObject): Buffer {
  return createHash('sha256').update(spkiOf(key)).digest()
}

/** Lower-case hex pairs with colons, as Consul prints ids and leaf serials. */
export function colonHex(bytes: Buffer): string {
  return (bytes.toString('hex').match(/../g) ?? []).join(':')
}

/** A root's id in the API: the SHA-1 of its certificate. */
export function certificateId(certPem: string): string {
  return colonHex(createHash('sha1').update(new X509Certificate(certPem).raw).digest())
}

/** A serial number as the leaf API prints it, for example "09". */
export function serialText(serial: number | bigint): string {
  const hex = serial.toString(16)
  return colonHex(Buffer.from(hex.length % 2 === 0 ? hex : `0${hex}`, 'hex'))
}

export function certificate(options: {
  serial: number | bigint
  subject: string | Node
  publicKey: KeyObject
  signer: Signer
  validity: Validity
  extensions: Node[]
}): string {
  const { signer } = options
  const rsa = signer.key.asymmetricKeyType === 'rsa'
  const algorithm = rsa ? sequence(oid(oids.rsaWithSha256), nothing()) : sequence(oid(oids.ecdsaWithSha256))
  const body = sequence(
    explicit(0, integer(2)),
    integer(options.serial),
    algorithm,
    signer.written?.subject ?? name(signer.commonName),
    sequence(time(options.validity.notBeforeMs), time(options.validity.notAfterMs)),
    typeof options.subject === 'string' ? name(options.subject) : options.subject,
    decode(spkiOf(options.publicKey))!,
    explicit(3, sequence(...options.extensions)),
  )
  const signature = sign('sha256', encode(body), signer.key)
  return pem('CERTIFICATE', encode(sequence(body, algorithm, bits(signature))))
}

function spkiOf(key: KeyObject): Buffer {
  return (key.type === 'private' ? createPublicKey(key) : key).export({ type: 'spki', format: 'der' })
}

export function keyIdentifiers(subject: KeyObject, issuer: Pick<Signer, 'key' | 'written'>, subjectId = keyId(subject)): Node[] {
  return [
    extension(oids.subjectKeyIdentifier, false, octets(subjectId)),
    extension(oids.authorityKeyIdentifier, false, sequence(tagged(0, issuer.written?.keyId ?? keyId(issuer.key)))),
  ]
}

/** `critical` is omitted when false, its default (RFC 5280, 4.1). */
export function extension(id: string, critical: boolean, value: Node): Node {
  return sequence(oid(id), ...(critical ? [boolean(true)] : []), octets(encode(value)))
}

function uri(text: string): Node {
  return tagged(6, Buffer.from(text, 'latin1'))
}

function name(commonName: string): Node {
  return commonName === '' ? sequence() : sequence(set(sequence(oid(oids.commonName), printable(commonName))))
}

export function readPrivateKey(text: string): KeyObject {
  return createPrivateKey(text)
}
