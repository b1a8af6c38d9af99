/**
 * Writes and joins X-Forwarded-Client-Cert as Envoy does: elements are separated by `,` and fields by `;`, with `By=` first and `URI=` last
 * and unquoted. The header is accepted only from a mesh gateway of the same partition. mesh/authorization/authorize.ts parses it.
 */
import type { X509Certificate } from 'node:crypto'
import { isPartnerHeader } from '../../mesh/config/header-names.ts'
import type { PeerIdentity } from './peer-identity.ts'

export const xfccHeader = 'x-forwarded-client-cert'
/**
 * Header from which `mesh.caller` reads the caller in an app that gets no X-Forwarded-Client-Cert. It has one element, with only `By=` and
 * `URI=`.
 */
export const callerHeader = 'x-isthmus-caller'

/**
 * The element that names the TLS peer to the app. Built once per connection. `Chain` contains the leaf and its intermediates but not the
 * root: the app has the root anyway, and it would take a kilobyte of the space for headers.
 */
export function xfccElement(by: string, tlsPeer: PeerIdentity): string {
  const presented = tlsPeer.chain.filter((certificate, i) => i === 0 || !isRoot(certificate))
  const pems = presented.map(certificate => encodePem(certificate.raw))
  return `By=${by};Hash=${hashOf(tlsPeer.chain[0]!)};Cert="${pems[0]!}";Chain="${pems.join('')}";Subject="";URI=${tlsPeer.uri}`
}

/**
 * Returns the element that names a caller from a guest (a partner that calls with client certificates). It leaves out the certificate,
 * because the partner chooses the names in it, and an app could mistake them for mesh identities.
 */
export function guestXfccElement(by: string, leaf: X509Certificate, uri: string): string {
  return `By=${by};Hash=${hashOf(leaf)};URI=${uri}`
}

/** Returns the value of the header without the certificates in its elements. A percent-encoded certificate has no quotes. */
export function withoutCertificates(xfcc: string): string {
  return xfcc.replaceAll(/;(?:Cert|Chain)="[^"]*"/g, '')
}

function hashOf({ fingerprint256 }: X509Certificate): string {
  return fingerprint256.replaceAll(':', '').toLowerCase()
}

/** True for a self-issued certificate. A cross-signed root has another issuer, so it counts as an intermediate. */
function isRoot(certificate: X509Certificate): boolean {
  return certificate.subject === certificate.issuer
}

/** Joins all lines of the header. Undefined if there are none. */
export function xfccOf(headers: readonly string[]): string | undefined {
  let joined: string | undefined
  for (let i = 0; i < headers.length; i += 2) {
    if (headers[i] === xfccHeader) joined = joined === undefined ? headers[i + 1]! : `${joined},${headers[i + 1]!}`
  }
  return joined
}

/** PEM with 64 characters a line, percent-encoded as Envoy does: only letters, digits, `-`, `_`, `.` and `~` stay. */
function encodePem(der: Buffer): string {
  const body = der
    .toString('base64')
    .match(/.{1,64}/g)!
    .join('\n')
  return encodeURIComponent(`-----BEGIN CERTIFICATE-----\n${body}\n-----END CERTIFICATE-----\n`)
}

/** Returns the headers of a request from Node's own parsers, without those by which an app identifies its caller. */
export function withoutIdentity<Headers extends object>(headers: Headers): Headers {
  const kept = { ...headers } as Record<string, unknown>
  for (const name of Object.keys(kept)) if (name.replaceAll('_', '-') === xfccHeader || isPartnerHeader(name)) delete kept[name]
  return kept as Headers
}
