/**
 * DER encoding and decoding with node-forge's ASN.1, in small functions named like the RFCs' syntax. Only that module of forge is loaded,
 * to save memory in proxies, which use it to create certificate requests.
 */
import { createRequire } from 'node:module'
import type forge from 'node-forge'

const require = createRequire(import.meta.url)
const asn1 = require('node-forge/lib/asn1.js') as typeof forge.asn1
const util = require('node-forge/lib/util.js') as typeof forge.util
/** forge's types lack context tags. */
const create: (tagClass: forge.asn1.Class, type: number, constructed: boolean, value: string | Node[]) => Node = asn1.create
const toDer: (node: Node) => { getBytes(): string } = asn1.toDer
/** Same as forge's type. Repeated here because forge's types are not installed for programs that compile against this package. */
export interface Node {
  tagClass: number
  type: number
  constructed: boolean
  composed: boolean
  value: string | Node[]
}

const kinds = new Map<number, string>([
  [asn1.Type.SEQUENCE, 'sequence'],
  [asn1.Type.SET, 'set'],
  [asn1.Type.OID, 'oid'],
  [asn1.Type.INTEGER, 'integer'],
  [asn1.Type.BITSTRING, 'bits'],
  [asn1.Type.OCTETSTRING, 'octets'],
])

export const oids = {
  commonName: '2.5.4.3',
  subjectKeyIdentifier: '2.5.29.14',
  keyUsage: '2.5.29.15',
  subjectAltName: '2.5.29.17',
  basicConstraints: '2.5.29.19',
  nameConstraints: '2.5.29.30',
  authorityKeyIdentifier: '2.5.29.35',
  extendedKeyUsage: '2.5.29.37',
  serverAuth: '1.3.6.1.5.5.7.3.1',
  clientAuth: '1.3.6.1.5.5.7.3.2',
  ecdsaWithSha256: '1.2.840.10045.4.3.2',
  ecdsaWithSha384: '1.2.840.10045.4.3.3',
  ecdsaWithSha512: '1.2.840.10045.4.3.4',
  rsaWithSha256: '1.2.840.113549.1.1.11',
  rsaWithSha384: '1.2.840.113549.1.1.12',
  rsaWithSha512: '1.2.840.113549.1.1.13',
  extensionRequest: '1.2.840.113549.1.9.14',
} as const

export const sequence = (...members: Node[]): Node => universal(asn1.Type.SEQUENCE, members)
export const set = (...members: Node[]): Node => universal(asn1.Type.SET, members)
export const oid = (dotted: string): Node => universal(asn1.Type.OID, asn1.oidToDer(dotted).getBytes())
export const boolean = (value: boolean): Node => universal(asn1.Type.BOOLEAN, value ? '\xff' : '\0')
export const nothing = (): Node => universal(asn1.Type.NULL, '')
export const octets = (content: Buffer): Node => universal(asn1.Type.OCTETSTRING, binary(content))
/** A non-negative INTEGER of any size. */
export function integer(value: number | bigint): Node {
  const hex = value.toString(16)
  // The first bit is the sign.
  return universal(asn1.Type.INTEGER, binary(Buffer.from((hex.length % 2 === 1 ? '0' : /^[0-7]/.test(hex) ? '' : '00') + hex, 'hex')))
}
export const printable = (text: string): Node => universal(asn1.Type.PRINTABLESTRING, text)
/** A BIT STRING without the last `unused` bits. */
export const bits = (content: Buffer, unused = 0): Node => universal(asn1.Type.BITSTRING, String.fromCharCode(unused) + binary(content))
/** `[tag] IMPLICIT` over bytes. */
export const tagged = (tag: number, content: Buffer): Node => create(asn1.Class.CONTEXT_SPECIFIC, tag, false, binary(content))
/** `[tag] EXPLICIT`. */
export const explicit = (tag: number, ...members: Node[]): Node => create(asn1.Class.CONTEXT_SPECIFIC, tag, true, members)

/** UTCTime until 2049, GeneralizedTime from then on (RFC 5280, 4.1.2.5). */
export function time(ms: number): Node {
  const text = new Date(ms).toISOString().replace(/[-:T]|\.\d+/g, '')
  return text < '2050' ? universal(asn1.Type.UTCTIME, text.slice(2)) : universal(asn1.Type.GENERALIZEDTIME, text)
}

export function encode(node: Node): Buffer {
  return Buffer.from(toDer(node).getBytes(), 'binary')
}

/**
 * Decodes exactly one DER value. Returns undefined for anything else, including BER that is not DER, so that the bytes of a part are those
 * that were signed.
 */
export function decode(bytes: Buffer): Node | undefined {
  try {
    // Keep the contents of BIT STRINGs as bytes, because they are only signed or hashed.
    const options = { strict: true, parseAllBytes: true, decodeBitStrings: false }
    const node = asn1.fromDer(util.createBuffer(binary(bytes)), options as unknown as boolean)
    return encode(node).equals(bytes) ? node : undefined
  } catch {
    return undefined
  }
}

/** The universal type of a node, or `[n]` for a context tag. */
export function kindOf(node: Node | undefined): string {
  if (node?.tagClass === asn1.Class.CONTEXT_SPECIFIC) return `[${String(node.type)}]`
  return node?.tagClass === asn1.Class.UNIVERSAL ? (kinds.get(node.type) ?? 'other') : 'other'
}

/** The members of a constructed node; undefined if it is of another kind. */
export function membersOf(node: Node | undefined, kind: string): Node[] | undefined {
  return node && kindOf(node) === kind && Array.isArray(node.value) ? node.value : undefined
}

/** The bytes of a primitive node; undefined if it is of another kind. */
export function bytesOf(node: Node | undefined, kind: string): Buffer | undefined {
  return node && kindOf(node) === kind && typeof node.value === 'string' ? Buffer.from(node.value, 'latin1') : undefined
}

/** Returns an OID in dotted form. Undefined for another kind of node, and for an OID with an arc above 53 bits. */
export function oidOf(node: Node | undefined): string | undefined {
  const bytes = bytesOf(node, 'oid')
  try {
    return bytes && asn1.derToOid(util.createBuffer(binary(bytes)))
  } catch {
    return undefined
  }
}

export function pem(label: string, der: Buffer): string {
  return `-----BEGIN ${label}-----\n${der
    .toString('base64')
    .match(/.{1,64}/g)!
    .join('\n')}\n-----END ${label}-----\n`
}

function universal(type: forge.asn1.Type, value: string | Node[]): Node {
  return asn1.create(asn1.Class.UNIVERSAL, type, typeof value !== 'string', value)
}

function binary(bytes: Buffer): string {
  return bytes.toString('latin1')
}
