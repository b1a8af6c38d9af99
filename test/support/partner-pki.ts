// Issues certificates as a partner's own PKI might, with any dates and extensions.
import { generateKeyPairSync, randomInt, sign, X509Certificate, type KeyObject } from 'node:crypto'
import * as der from '../../src/lib/tls/der.ts'

export interface Issued {
  /** The certificate, followed by its intermediates. */
  cert: string
  key: string
  subject: string
  fingerprint: string
  privateKey: KeyObject
  isRoot: boolean
}

export interface IssueOptions {
  /** Default: self-signed. */
  issuer?: Issued
  isCa?: boolean
  pathLength?: number
  /** DNS names and URIs. */
  names?: string[]
  usages?: string[]
  notBeforeMs?: number
  notAfterMs?: number
  extensions?: der.Node[]
  keys?: { publicKey: KeyObject; privateKey: KeyObject }
}

export const dayMs = 86_400_000

export function extension(id: string, isCritical: boolean, value: der.Node): der.Node {
  return der.sequence(der.oid(id), ...(isCritical ? [der.boolean(true)] : []), der.octets(der.encode(value)))
}

export function generalName(name: string): der.Node {
  return der.tagged(name.includes(':') ? 6 : 2, Buffer.from(name))
}

export function issue(subject: string, options: IssueOptions = {}): Issued {
  const { issuer, isCa, pathLength, names, usages, notBeforeMs = Date.now() - dayMs, notAfterMs = Date.now() + 365 * dayMs } = options
  const { publicKey, privateKey } = options.keys ?? generateKeyPairSync('ec', { namedCurve: 'P-256' })
  const name = (text: string) => der.sequence(der.set(der.sequence(der.oid(der.oids.commonName), der.printable(text))))
  const constraints = isCa ? [der.boolean(true), ...(pathLength === undefined ? [] : [der.integer(pathLength)])] : []
  const extensions = [
    extension(der.oids.basicConstraints, true, der.sequence(...constraints)),
    ...(names ? [extension(der.oids.subjectAltName, false, der.sequence(...names.map(generalName)))] : []),
    ...(usages ? [extension(der.oids.extendedKeyUsage, false, der.sequence(...usages.map(der.oid)))] : []),
    ...(options.extensions ?? []),
  ]
  const signer = issuer?.privateKey ?? privateKey
  const algorithm =
    signer.asymmetricKeyType === 'rsa'
      ? der.sequence(der.oid(der.oids.rsaWithSha256), der.nothing())
      : der.sequence(der.oid(der.oids.ecdsaWithSha256))
  const body = der.sequence(
    der.explicit(0, der.integer(2)),
    der.integer(randomInt(1, 2 ** 31)),
    algorithm,
    name(issuer?.subject ?? subject),
    der.sequence(der.time(notBeforeMs), der.time(notAfterMs)),
    name(subject),
    der.decode(publicKey.export({ type: 'spki', format: 'der' }))!,
    der.explicit(3, der.sequence(...extensions)),
  )
  const leaf = der.pem('CERTIFICATE', der.encode(der.sequence(body, algorithm, der.bits(sign('sha256', der.encode(body), signer)))))
  return {
    cert: leaf + (issuer && !issuer.isRoot ? issuer.cert : ''),
    key: privateKey.export({ type: 'pkcs8', format: 'pem' }),
    subject,
    fingerprint: new X509Certificate(leaf).fingerprint256,
    privateKey,
    isRoot: issuer === undefined,
  }
}
