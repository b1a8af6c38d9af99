/**
 * A root certificate and key supplied by an operator (`RootCert`, `PrivateKey`). They are checked before anything changes, so that no
 * cluster signs with a pair that its proxies would refuse. Errors name the field and the next step, and never contain the key.
 */
import { createPrivateKey, X509Certificate, type KeyObject } from 'node:crypto'
import type { CaRoot } from '../../state/catalog/tables/tables.ts'
import { type KeyKind, writtenName } from './certificate.ts'
import { providerError } from './configuration.ts'

export interface ImportedRoot {
  key: KeyObject
  /** Undefined if only a key was supplied: the CA then creates a root with it. */
  rootCert: string | undefined
}

const curveBits: Record<string, number> = { secp224r1: 224, prime256v1: 256, secp384r1: 384, secp521r1: 521 }
const smallestRsaBits = 2048
/** Tolerated difference to the clock of the machine that made the certificate. */
const clockSkewMs = 60_000

/** Reads the pair from a configuration; undefined if it contains no key. */
export function readImportedRoot(keyPem: string, certPem: string): ImportedRoot | undefined {
  if (keyPem === '') {
    if (certPem !== '') throw providerError('must provide a private key when providing a root cert')
    return undefined
  }
  const key = readKey(keyPem)
  return { key, rootCert: certPem === '' ? undefined : readRoot(certPem, key) }
}

function readKey(text: string): KeyObject {
  let key: KeyObject
  try {
    key = createPrivateKey(text)
  } catch {
    const encrypted = /ENCRYPTED/.test(text)
      ? 'it is encrypted; decrypt it first (openssl pkey -in FILE)'
      : 'give one PEM block PRIVATE KEY'
    throw providerError(`PrivateKey cannot be read: ${encrypted}`)
  }
  if (kindOfKey(key) === undefined) {
    throw providerError(
      `PrivateKey is of a kind that is not supported; use EC (224, 256, 384 or 521 bits) or RSA of at least ${smallestRsaBits} bits`,
    )
  }
  return key
}

/** Returns the type and size of a key, or undefined if the CA does not support them. */
export function kindOfKey(key: KeyObject): KeyKind | undefined {
  const { namedCurve = '', modulusLength = 0 } = key.asymmetricKeyDetails ?? {}
  if (key.asymmetricKeyType === 'rsa') return modulusLength >= smallestRsaBits ? { type: 'rsa', bits: modulusLength } : undefined
  const bits = key.asymmetricKeyType === 'ec' ? curveBits[namedCurve] : undefined
  return bits === undefined ? undefined : { type: 'ec', bits }
}

function readRoot(text: string, key: KeyObject): string {
  const blocks = text.match(/-----BEGIN CERTIFICATE-----/g)?.length ?? 0
  if (blocks !== 1) throw providerError(`RootCert has ${blocks} PEM blocks CERTIFICATE; give the root certificate alone`)
  let certificate: X509Certificate
  try {
    certificate = new X509Certificate(text)
  } catch {
    throw providerError('RootCert cannot be read; give one PEM block CERTIFICATE')
  }
  if (!certificate.checkPrivateKey(key)) throw providerError('PrivateKey is not the key of RootCert; provide a matching pair')
  if (!certificate.ca)
    throw providerError('RootCert is not the certificate of a CA; it needs basicConstraints CA:TRUE, and keyCertSign in its keyUsage')
  const pem = `${certificate.toString().trimEnd()}\n`
  writtenName(pem)
  return pem
}

/** Throws unless the root is valid now, outlasts its leaves, and has the cluster's trust domain as its only URI. */
export function checkRoot(rootCert: string, trustDomain: string, leafTtlMs: number, nowMs: number): void {
  const certificate = new X509Certificate(rootCert)
  const [from, to] = [certificate.validFrom, certificate.validTo]
  if (Date.parse(to) <= nowMs) throw providerError(`RootCert expired on ${to}; give one that is valid`)
  if (Date.parse(from) > nowMs + clockSkewMs)
    throw providerError(`RootCert is not valid before ${from}; wait, or check the clock of this machine`)
  const spareMs = Math.min(3 * leafTtlMs, (Date.parse(to) - Date.parse(from)) / 3)
  if (Date.parse(to) - spareMs <= nowMs)
    throw providerError(`RootCert expires on ${to}, before the leaf certificates that it would sign; give a newer one`)
  const wanted = `spiffe://${trustDomain}`
  const uris = urisOf(certificate)
  if (uris.length === 1 && uris[0]!.toLowerCase() === wanted) return
  throw providerError(
    `RootCert must name this cluster as its only URI, ${wanted} (openssl req -addext "subjectAltName=URI:${wanted}"); it has ${uris.join(', ') || 'none'}`,
  )
}

/** Returns the cluster id in a root's SPIFFE URI, or undefined if there is none. */
export function clusterIdOf(rootCert: string): string | undefined {
  return /^spiffe:\/\/([0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12})\.consul$/i
    .exec(urisOf(new X509Certificate(rootCert))[0] ?? '')?.[1]
    ?.toLowerCase()
}

export function isSamePem(a: string, b: string): boolean {
  return a.replaceAll(/\s/g, '') === b.replaceAll(/\s/g, '')
}

/** True if the supplied root, or key alone, is the active one. */
export function isActive({ key, rootCert }: ImportedRoot, active: CaRoot): boolean {
  return rootCert === undefined ? new X509Certificate(active.rootCert).checkPrivateKey(key) : isSamePem(rootCert, active.rootCert)
}

function urisOf(certificate: X509Certificate): string[] {
  const names = (certificate.subjectAltName ?? '').split(', ')
  return names.filter(name => name.startsWith('URI:')).map(name => name.slice('URI:'.length))
}
