/**
 * Applies the checks that certificate-chain.ts leaves to OpenSSL, for a certificate that arrives outside a handshake: Node offers OpenSSL's
 * verification only within one. They refuse a path that OpenSSL accepts only in the cases that `renewalCaveat` reports.
 */
import type { X509Certificate } from 'node:crypto'
import { keyOf } from './certificate-key.ts'
import { bytesOf, decode, kindOf, membersOf, oidOf, oids, type Node } from './der.ts'

/** A path from a leaf to its trust anchor, as `trustedPath` returns it. */
type Path = readonly X509Certificate[]
export type Purpose = 'clientAuth' | 'serverAuth'

interface Parsed {
  hasExplicitCurve: boolean
  hasValidTimes: boolean
  hasStrongSignature: boolean
  extensions: Map<string, { isCritical: boolean; value: Buffer }>
}

const ecPublicKey = '1.2.840.10045.2.1'
const rsassaPss = '1.2.840.113549.1.1.10'
/** The SHA-2 and SHA-3 digests. */
const nistDigests = '2.16.840.1.101.3.4.2.'
const strongSignatures = [
  // RSA and ECDSA with SHA-2.
  /^1\.2\.840\.113549\.1\.1\.1[1-6]$/,
  /^1\.2\.840\.10045\.4\.3\.[1-4]$/,
  // Ed25519 and Ed448.
  /^1\.3\.101\.11[23]$/,
  // DSA with SHA-2, the algorithms with SHA-3, ML-DSA and SLH-DSA.
  /^2\.16\.840\.1\.101\.3\.4\.3\.\d+$/,
]
const minBits = { modulus: 2048, group: 224 }
/** The forms that RFC 5280 allows, by the ASN.1 types UTCTime and GeneralizedTime. */
const timeForms: Record<number, RegExp> = { 23: /^\d{12}Z$/, 24: /^\d{14}Z$/ }
const evaluatedExtensions = new Set<string>([oids.basicConstraints, oids.keyUsage, oids.extendedKeyUsage, oids.subjectAltName])
/** A handshake ignores these even if they are critical: CRL distribution points, the four extensions for policies, and OCSP's no-check. */
const ignoredExtensions = new Set(['2.5.29.31', '2.5.29.32', '2.5.29.33', '2.5.29.36', '2.5.29.54', '1.3.6.1.5.5.7.48.1.5'])
/** OpenSSL enforces these even if they are not critical: name constraints, Netscape's certificate type, and those of RFC 3779 and 3820. */
const enforcedExtensions = new Set<string>([
  oids.nameConstraints,
  '2.16.840.1.113730.1.1',
  '1.3.6.1.5.5.7.1.7',
  '1.3.6.1.5.5.7.1.8',
  '1.3.6.1.5.5.7.1.14',
])
const digitalSignatureBit = 0x80

/**
 * Returns why `path` may not be used for `purpose`, or undefined if it may. `verified` is a path that has been accepted for that purpose.
 * Restrictions that are not evaluated here, such as name constraints, must be the same as in `verified`, and apply to the same names.
 */
export function restrictionProblem(path: Path, purpose: Purpose, verified: Path): string | undefined {
  for (const [depth, certificate] of path.entries()) {
    const parsed = parse(certificate)
    if (parsed === undefined) return 'a certificate is malformed'
    if (parsed.hasExplicitCurve) return 'a key has explicit curve parameters'
    if (!parsed.hasValidTimes) return 'a certificate has a malformed time'
    // OpenSSL ends a path at a certificate that appears to have issued itself.
    if (depth < path.length - 1 && certificate.checkIssued(certificate)) return 'a certificate below the anchor is its own issuer'
    if (!allowsPurpose(parsed, purpose) || (depth === 0 && !maySign(parsed))) return `its key usage does not allow ${purpose}`
    const issuersBelow = path.slice(1, depth).filter(each => each.subject !== each.issuer)
    if (issuersBelow.length > maxPathLength(parsed)) return "it exceeds an issuer's path length"
  }
  const restrictions = otherRestrictions(path)
  if (restrictions !== '' && restrictions !== otherRestrictions(verified)) return 'its name constraints or critical extensions have changed'
  return isStrong(path) ? undefined : 'a key or a signature algorithm is weak or not supported'
}

/** Says when the leaves of a CA would be refused here although a handshake accepts them. `cas` leads from their issuer to the anchor. */
export function renewalCaveat(cas: Path): string | undefined {
  if (cas.some(each => parse(each) === undefined)) return 'at each renewal, because a certificate of the CA is not encoded in DER'
  if (!isStrong(cas)) return 'at each renewal, because a key or a signature of the CA is too weak'
  if (otherRestrictions(cas) === '') return undefined
  return 'after the move to this CA, and whenever its name constraints or similar extensions change, or the name of an issuer below them'
}

/**
 * Requires 112 bits of security, as OpenSSL's level 2 does, whichever level this Node has: the CA's operator must know how all partners
 * decide. As in a handshake, the anchor's own signature is ignored.
 */
function isStrong(path: Path): boolean {
  return path.every(hasStrongKey) && path.slice(0, -1).every(each => parse(each)?.hasStrongSignature)
}

function hasStrongKey(certificate: X509Certificate): boolean {
  const key = keyOf(certificate)
  if (key === undefined) return false
  // OpenSSL's names of curves contain their size.
  const groupBits = key.type === 'ec' ? Number(/\d{3}/.exec(key.namedCurve ?? '')?.[0]) : key.divisorLength
  return (key.modulusLength ?? Infinity) >= minBits.modulus && (groupBits ?? Infinity) >= minBits.group
}

function isStrongSignature(algorithm: Node | undefined): boolean {
  const [id, parameters] = membersOf(algorithm, 'sequence') ?? []
  if (oidOf(id) !== rsassaPss) return strongSignatures.some(each => each.test(oidOf(id) ?? ''))
  // Without this parameter, the digest is SHA-1.
  const [digest] = membersOf(membersOf(parameters, 'sequence')?.[0], '[0]') ?? []
  return oidOf(membersOf(digest, 'sequence')?.[0])?.startsWith(nistDigests) === true
}

/** Undefined unless the certificate is DER, and has each extension at most once. */
function parse({ raw }: X509Certificate): Parsed | undefined {
  const [signed, algorithm] = membersOf(decode(raw), 'sequence') ?? []
  const fields = membersOf(signed, 'sequence')
  if (fields === undefined) return undefined
  const [list] = fields.flatMap(field => membersOf(field, '[3]') ?? [])
  const extensions: Parsed['extensions'] = new Map()
  for (const extension of membersOf(list, 'sequence') ?? []) {
    const members = membersOf(extension, 'sequence') ?? []
    const [id, value] = [oidOf(members[0]), bytesOf(members.at(-1), 'octets')]
    if (id === undefined || value === undefined || extensions.has(id)) return undefined
    extensions.set(id, { isCritical: members.length > 2, value })
  }
  const [, , validity, , publicKey] = fields.filter(field => kindOf(field) === 'sequence')
  const [keyType, curve] = membersOf(membersOf(publicKey, 'sequence')?.[0], 'sequence') ?? []
  return {
    hasExplicitCurve: oidOf(keyType) === ecPublicKey && kindOf(curve) !== 'oid',
    hasValidTimes: membersOf(validity, 'sequence')?.every(isValidTime) === true,
    hasStrongSignature: isStrongSignature(algorithm),
    extensions,
  }
}

function isValidTime({ type, value }: Node): boolean {
  return typeof value === 'string' && timeForms[type]?.test(value) === true
}

function allowsPurpose({ extensions }: Parsed, purpose: Purpose): boolean {
  const usage = extensions.get(oids.extendedKeyUsage)
  return usage === undefined || (membersOf(decode(usage.value), 'sequence') ?? []).some(each => oidOf(each) === oids[purpose])
}

function maySign({ extensions }: Parsed): boolean {
  const usage = extensions.get(oids.keyUsage)
  // The first byte of a BIT STRING counts its unused bits.
  return usage === undefined || ((bytesOf(decode(usage.value), 'bits')?.[1] ?? 0) & digitalSignatureBit) !== 0
}

function maxPathLength({ extensions }: Parsed): number {
  const constraints = extensions.get(oids.basicConstraints)
  if (constraints === undefined) return Infinity
  const members = membersOf(decode(constraints.value), 'sequence')
  if (members === undefined) return 0
  const limit = members.find(each => kindOf(each) === 'integer')
  return limit === undefined ? Infinity : parseInt(bytesOf(limit, 'integer')?.toString('hex') || '0', 16)
}

/** Describes the extensions that are not evaluated here, and the names below them. Empty if the path has no such extension. */
function otherRestrictions(path: Path): string {
  const restrictions = path.map(certificate =>
    [...(parse(certificate)?.extensions ?? [])]
      .filter(
        ([id, { isCritical }]) => (isCritical && !evaluatedExtensions.has(id) && !ignoredExtensions.has(id)) || enforcedExtensions.has(id),
      )
      .map(([id, { isCritical, value }]) => [id, isCritical, value.toString('hex')]),
  )
  const top = restrictions.findLastIndex(each => each.length > 0)
  if (top < 0) return ''
  const names = path.slice(0, Math.max(top, 1)).map(({ subject, subjectAltName }) => [subject, subjectAltName])
  return JSON.stringify([restrictions.slice(0, top + 1), names])
}
