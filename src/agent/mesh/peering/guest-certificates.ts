/**
 * Validates the certificates and names of a guest (a partner that calls with client certificates and has no peering stream) when they are
 * written, so that a mistake is not first noticed as a refused call.
 */
import { X509Certificate } from 'node:crypto'
import { LRUCache } from 'lru-cache'
import { MeshError } from '../../../lib/errors.ts'
import { isIssuedBy } from '../../../lib/tls/certificate-chain.ts'
import { certificateBlocks } from '../../../lib/tls/pem.ts'
import { nameKey } from '../../../mesh/names/service-name.ts'
import { guestLimits, isUriName, type Guest, type GuestCaller } from '../../../mesh/peering/guest.ts'
import type { GuestCertificate } from '../../../wire/sharing/guests.ts'
import { keyOf } from '../../../lib/tls/certificate-key.ts'

const clientAuth = '1.3.6.1.5.5.7.3.2'
const minRsaBits = 2048
const tlsCurves = new Set(['prime256v1', 'secp384r1', 'secp521r1'])
/** The OID of a prime field in DER. Only a key that spells out its curve contains it. */
const explicitCurve = Buffer.from('06072a8648ce3d0101', 'hex')
const callerName = /^[A-Za-z0-9][\w.-]{0,62}$/
const dnsName = /^(?=.{1,253}$)[a-z0-9_-]+(?:\.[a-z0-9_-]+)*$/
const uriName = /^(?=.{1,2048}$)[a-z][a-z0-9+.-]*:[^\s"',\\*\p{Cc}\P{ASCII}]+$/u

const refused = (text: string) => new MeshError('bad-request', text)

const descriptions = new LRUCache<string, GuestCertificate>({
  max: 16_384,
  memoMethod(pem) {
    const { fingerprint256, subject, validFrom, validTo } = new X509Certificate(pem)
    // Node returns undefined for an empty subject.
    const Subject = (subject || '').replaceAll('\n', ', ')
    const [NotBefore, NotAfter] = [validFrom, validTo].map(each => new Date(each).toISOString().replace('.000', '')) as [string, string]
    return { PEM: pem, Fingerprint: fingerprint256, Subject, NotBefore, NotAfter }
  },
})

/** `pem` must have passed `checkedGuest`. */
export function describeCertificate(pem: string): GuestCertificate {
  return descriptions.memo(pem)
}

/**
 * Validates a guest and returns the form to store, or throws. An unusable certificate is accepted only if `stored` already has it, so that
 * it does not block other changes.
 */
export function checkedGuest(given: Guest, stored: Guest | undefined, nowMs: number): Guest {
  const known = new Set([...(stored?.cas ?? []), ...(stored?.callers.flatMap(each => each.certificates) ?? [])])
  const checkIfNew = (certificate: X509Certificate, what: string, isPin = true) => {
    const pem = certificate.toString()
    if (known.has(pem)) return pem
    if (certificate.raw.includes(explicitCurve))
      throw refused(
        `${what} has explicit curve parameters, which TLS forbids; ask the partner for a new one, made with: -pkeyopt ec_param_enc:named_curve`,
      )
    const curve = certificate.publicKey.asymmetricKeyDetails?.namedCurve
    if (isPin && curve !== undefined && !tlsCurves.has(curve))
      throw refused(`${what} uses the curve ${curve}, which TLS 1.3 lacks; ask the partner for P-256, P-384 or P-521`)
    if (Date.parse(certificate.validTo) < nowMs)
      throw refused(`${what} expired at ${describeCertificate(pem).NotAfter}; ask the partner for a new one`)
    return pem
  }
  if (given.callers.length > guestLimits.callers) throw refused(`a guest has at most ${guestLimits.callers} callers`)
  if (given.cas.length > guestLimits.cas) throw refused(`a guest has at most ${guestLimits.cas} CA certificates`)
  const cas = unique(given.cas.flatMap(text => parse(text, 'the CA')).map(each => checkIfNew(checkedCa(each), 'a CA certificate', false)))
  if (cas.length > guestLimits.cas)
    throw refused(`a guest has at most ${guestLimits.cas} CA certificates; give only those that issue its callers`)
  const callers = given.callers.map(({ name, certificates, subjectAltNames }): GuestCaller => {
    if (!callerName.test(name))
      throw refused(`${JSON.stringify(name)} is not a name for a caller: use up to 63 letters, digits, "-", "_" and "."`)
    const what = `the certificate of ${name}`
    const count = certificates.length + subjectAltNames.length
    if (count === 0 || count > guestLimits.credentialsPerCaller)
      throw refused(`the caller ${name} needs 1 to ${guestLimits.credentialsPerCaller} certificates or names, not ${count}`)
    if (subjectAltNames.length > 0 && cas.length === 0)
      throw refused(
        `the caller ${name} is identified by a name, which needs the partner's CA (--ca @FILE). To pin a certificate, write ${name}=@FILE`,
      )
    const pins = certificates.map(text => checkIfNew(checkedPin(leafOf(parse(text, what), known, what), what), what))
    return { name, certificates: unique(pins), subjectAltNames: unique(subjectAltNames.map(checkedName)) }
  })
  refuseAmbiguous(callers)
  return { cas, callers }
}

function parse(text: string, what: string): X509Certificate[] {
  if (text.includes('PRIVATE KEY-----'))
    throw refused(`${what} contains a private key, which must stay with the partner; ask for a new key, and for its certificate alone`)
  if (text.includes('CERTIFICATE REQUEST-----'))
    throw refused(`${what} is a signing request, but isthmus issues no certificates to guests; ask the partner for a self-signed one`)
  if (text.length > guestLimits.cas * guestLimits.certificateBytes) throw refused(`${what} has too many certificates`)
  const blocks = certificateBlocks(text)
  if (blocks.length === 0) throw refused(`${what} is not a certificate in PEM; ${conversionOf(text)}`)
  return blocks.map(block => {
    if (block.length > guestLimits.certificateBytes) throw refused(`${what} is longer than ${guestLimits.certificateBytes} bytes`)
    try {
      const certificate = new X509Certificate(block)
      if (keyOf(certificate) === undefined) throw new Error('invalid key')
      // These throw for an invalid date.
      void [new Date(certificate.validFrom).toISOString(), new Date(certificate.validTo).toISOString()]
      return certificate
    } catch {
      throw refused(`${what} is damaged, or has a key of an unsupported type; ask the partner to send it again`)
    }
  })
}

function conversionOf(text: string): string {
  if (/BEGIN (?:PKCS ?#?7|CMS)/.test(text)) return 'convert it with: openssl pkcs7 -print_certs -in FILE -out certificate.pem'
  if (/BEGIN (?:TRUSTED|X509) CERTIFICATE/.test(text)) return 'convert it with: openssl x509 -in FILE -out certificate.pem'
  if (/^\s*MII/.test(text)) return 'convert it with: tr -d " \\r\\n" < FILE | base64 -d > certificate.der'
  return 'ask the partner for a file with "BEGIN CERTIFICATE"'
}

/** Returns the client's own certificate from a chain in any order. A stored pin stays the choice among unrelated certificates. */
function leafOf(all: readonly X509Certificate[], stored: ReadonlySet<string>, what: string): X509Certificate {
  const distinct = [...new Map(all.map(each => [each.fingerprint256, each])).values()]
  const ends = distinct.filter(each => !distinct.some(other => other !== each && isIssuedBy(other, each)))
  const leaves = ends.some(each => !each.ca) ? ends.filter(each => !each.ca) : ends
  if (leaves.length === 1 || stored.has(String(leaves[0]))) return leaves[0]!
  throw refused(
    `${what} is a file with several unrelated certificates; give each in a file of its own. To extract the first: openssl x509 -in FILE`,
  )
}

function checkedCa(certificate: X509Certificate): X509Certificate {
  if (certificate.ca) return certificate
  const { Subject } = describeCertificate(certificate.toString())
  throw refused(`${JSON.stringify(Subject)} is not a CA certificate; give its issuer, or pin it with --caller NAME=@FILE`)
}

function checkedPin(certificate: X509Certificate, what: string): X509Certificate {
  // Despite its name, `keyUsage` is the extended key usage. It is undefined for a certificate that allows every usage.
  const usages = certificate.keyUsage as string[] | undefined
  if (usages && !usages.includes(clientAuth))
    throw refused(`${what} lacks the extended key usage clientAuth, as do those of public CAs; ask the partner for a self-signed one`)
  const { asymmetricKeyType: type, asymmetricKeyDetails: details } = certificate.publicKey
  if (type === 'dsa' || (details?.modulusLength ?? minRsaBits) < minRsaBits)
    throw refused(`${what} has a weak key; ask the partner for ECDSA, or RSA with at least ${minRsaBits} bits`)
  return certificate
}

function checkedName(given: string): string {
  const name = isUriName(given) ? given : given.toLowerCase()
  if (/^(?:DNS|URI|CN|IP|email)[:=]/i.test(name) || !(isUriName(name) ? uriName : dnsName).test(name))
    throw refused(`${JSON.stringify(given)} is not one exact DNS name or URI, such as billing.example.com or spiffe://example.com/billing`)
  return name
}

function refuseAmbiguous(callers: readonly GuestCaller[]): void {
  if (new Set(callers.map(each => nameKey(each.name))).size < callers.length) throw refused('two callers have the same name')
  const owners = new Map<string, string>()
  for (const { name, certificates, subjectAltNames } of callers)
    for (const credential of [...certificates, ...subjectAltNames]) {
      if (owners.has(credential))
        throw refused(`the callers ${owners.get(credential)} and ${name} have the same certificate or name; give each its own`)
      owners.set(credential, name)
    }
}

function unique(texts: readonly string[]): string[] {
  return [...new Set(texts)]
}
