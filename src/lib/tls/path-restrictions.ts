/**
 * Applies the checks that certificate-chain.ts leaves to OpenSSL, for a certificate that arrives outside a handshake: Node offers OpenSSL's
 * verification only within one. The checks are conservative, so they may refuse a path that OpenSSL accepts.
 */
import type { X509Certificate } from 'node:crypto'
import { bytesOf, decode, kindOf, membersOf, oidOf, oids } from './der.ts'

/** A path from a leaf to its trust anchor, as `trustedPath` returns it. */
type Path = readonly X509Certificate[]
export type Purpose = 'clientAuth' | 'serverAuth'

interface Parsed {
  signatureAlgorithm: string
  extensions: Map<string, { isCritical: boolean; value: Buffer }>
}

const { ecdsaWithSha256, ecdsaWithSha384, ecdsaWithSha512, rsaWithSha256, rsaWithSha384, rsaWithSha512 } = oids
const strongSignatures = new Set<string>([ecdsaWithSha256, ecdsaWithSha384, ecdsaWithSha512, rsaWithSha256, rsaWithSha384, rsaWithSha512])
const strongCurves = new Set<string>(['prime256v1', 'secp384r1', 'secp521r1'])
const minRsaBits = 2048
const evaluatedExtensions = new Set<string>([oids.basicConstraints, oids.keyUsage, oids.extendedKeyUsage, oids.subjectAltName])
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
    const isAnchor = depth === path.length - 1
    if (!hasStrongKey(certificate) || !(isAnchor || strongSignatures.has(parsed.signatureAlgorithm)))
      return 'a key or a signature algorithm is weak or not supported'
    if (!allowsPurpose(parsed, purpose) || (depth === 0 && !maySign(parsed))) return `its key usage does not allow ${purpose}`
    const issuersBelow = path.slice(1, depth).filter(each => each.subject !== each.issuer)
    if (issuersBelow.length > maxPathLength(parsed)) return "it exceeds an issuer's path length"
  }
  const restrictions = otherRestrictions(path)
  if (restrictions !== '' && restrictions !== otherRestrictions(verified)) return 'its name constraints or critical extensions have changed'
  return undefined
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
  return { signatureAlgorithm: oidOf(membersOf(algorithm, 'sequence')?.[0]) ?? '', extensions }
}

function hasStrongKey({ publicKey }: X509Certificate): boolean {
  const { namedCurve = '', modulusLength = 0 } = publicKey.asymmetricKeyDetails ?? {}
  return publicKey.asymmetricKeyType === 'rsa' ? modulusLength >= minRsaBits : strongCurves.has(namedCurve)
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
  return limit === undefined ? Infinity : (bytesOf(limit, 'integer')?.at(-1) ?? 0)
}

/** Describes the extensions that are not evaluated here, and the names below them. Empty if the path has no such extension. */
function otherRestrictions(path: Path): string {
  const restrictions = path.map(certificate =>
    [...(parse(certificate)?.extensions ?? [])]
      .filter(([id, { isCritical }]) => (isCritical && !evaluatedExtensions.has(id)) || enforcedExtensions.has(id))
      .map(([id, { isCritical, value }]) => [id, isCritical, value.toString('hex')]),
  )
  const top = restrictions.findLastIndex(each => each.length > 0)
  if (top < 0) return ''
  const names = path.slice(0, Math.max(top, 1)).map(({ subject, subjectAltName }) => [subject, subjectAltName])
  return JSON.stringify([restrictions.slice(0, top + 1), names])
}
