/**
 * An issuer is an intermediate CA from the company's PKI: the key and certificate that sign leaves. It chains to a long-lived root (the
 * anchor), which peers trust. An issuer is stored only after a trial leaf has passed a real TLS handshake, which catches problems with path
 * lengths, name constraints and key usages.
 */
import { createPublicKey, X509Certificate, type KeyObject } from 'node:crypto'
import { once } from 'node:events'
import { duplexPair } from 'node:stream'
import { createServer, type TLSSocket } from 'node:tls'
import { messageOf } from '../../../lib/errors.ts'
import { isIssuedBy } from '../../../lib/tls/certificate-chain.ts'
import { renewalCaveat } from '../../../lib/tls/path-restrictions.ts'
import { certificateBlocks, joinedPems } from '../../../lib/tls/pem.ts'
import { connectTls } from '../../../lib/tls/connect-tls.ts'
import { trustIntermediates, trustOnly } from '../../../lib/tls/tls-trust.ts'
import { peeringServerName } from '../../../mesh/names/sni.ts'
import { serverId } from '../../../mesh/names/spiffe.ts'
import { leafCertificate, newPrivateKey, privateKeyPem } from './certificate.ts'
import type { CaCondition } from './condition.ts'
import { providerError, type CaSettings } from './configuration.ts'
import { kindOfKey } from './imported-root.ts'
import { chainOf, rootOf, signerOf, type SigningRoot } from './root.ts'

export interface Issuer {
  key: KeyObject
  /** The issuer's certificate, followed by its parent certificates, in PEM. */
  chain: string
  /** Trust anchors in PEM. The first one that the chain reaches becomes the cluster's root. */
  anchors: string
  /** How far the issuer's certificate is backdated, if backdating was requested. */
  backdatedMs?: number
}

/** A provider of issuers, such as Vault or files. Errors name the source and the next step, and never contain a secret. */
export interface IssuerSource {
  /**
   * True if the source renews on its own schedule, and is read at each poll. Otherwise a new issuer is requested at half of the current
   * one's lifetime.
   */
  readonly isPolled: boolean
  fetch(request: { trustDomain: string; settings: CaSettings }): Promise<Issuer>
  /** Throws if a renewal would fail now. Only a thorough probe uses credentials. */
  probe?(isThorough: boolean): Promise<void>
}

/** Proxies read at most 8 certificates of a chain: the leaf, and this many issuer certificates and cross-certificates. */
export const maxIntermediates = 7
const maxIssuerChain = 5

/** Builds the root record of an issuer, and validates its key and chain. `checkByHandshake` does the remaining checks. */
export function signingRootOf({ key, chain, anchors, backdatedMs }: Issuer, clusterId: string): SigningRoot {
  const [given, trusted] = [certificatesOf(chain, 'the issuer'), certificatesOf(anchors, 'the anchor')]
  const issuer = given[0]!
  if (kindOfKey(key) === undefined)
    throw providerError('the key of the issuer must be EC on a NIST curve, or plain RSA (not RSA-PSS) of at least 2048 bits; reissue it')
  if (!issuer.checkPrivateKey(key)) throw providerError("the key does not belong to the issuer's certificate, which must come first")
  if (!issuer.ca) throw providerError("the issuer's certificate is not that of a CA; it needs basicConstraints CA:TRUE, and keyCertSign")
  const isSame = (a: X509Certificate, b: X509Certificate) => a.raw.equals(b.raw)
  const [anchor] = given.flatMap(
    each => trusted.find(candidate => isSame(each, candidate)) ?? trusted.find(candidate => isIssuedBy(each, candidate)) ?? [],
  )
  if (!anchor)
    throw providerError(
      `the chain of the issuer ends at ${nameOf(given.at(-1)!.issuer)}, which is not the anchor; add the missing certificates`,
    )
  const root = rootOf(pemOf(anchor), key, clusterId)
  if (isSame(issuer, anchor)) return { root, key }
  const issuerChain = given.filter(each => !isIssuedBy(each, each)).map(pemOf)
  if (issuerChain.length > maxIssuerChain)
    throw providerError(`the chain of the issuer has over ${maxIssuerChain} certificates; shorten it`)
  return { root: { ...root, issuerChain, issuerBackdatedMs: backdatedMs }, key }
}

/** Certificates do not show what else their CA has signed, so only the shape of the chain can tell. */
export function whyAnchorIsWide({ rootCert, issuerChain }: SigningRoot['root']): CaCondition['wideAnchor'] {
  if (!issuerChain?.[0]) return undefined
  const anchor = new X509Certificate(rootCert)
  if (!isIssuedBy(new X509Certificate(issuerChain[0]), anchor)) return 'indirect'
  return isIssuedBy(anchor, anchor) ? 'root' : undefined
}

/** Returns a warning if partners would refuse this root's renewed leaves on open connections. */
export function renewalWarning({ rootCert, issuerChain = [] }: SigningRoot['root']): string | undefined {
  const anchor = new X509Certificate(rootCert)
  const issuers = issuerChain.map(each => new X509Certificate(each))
  const last = issuers.findIndex(each => isIssuedBy(each, anchor))
  const caveat = renewalCaveat([...issuers.slice(0, last + 1), anchor])
  return caveat && `Open connections close when their certificate expires, instead of renewing it, ${caveat}.`
}

/** Why a party that trusts only `anchor` would refuse the leaves of this root, as a client or as a server. Undefined if it accepts them. */
export async function handshakeProblem(signing: SigningRoot, anchor: string, datacenter: string): Promise<string | undefined> {
  const trustDomain = `${signing.root.externalTrustDomain}.consul`
  const servername = peeringServerName(datacenter, trustDomain)
  const key = await newPrivateKey({ type: 'ec', bits: 256 })
  // OpenSSL reads the system clock.
  const nowMs = Date.now()
  const leaf = leafCertificate({
    serial: 1,
    spiffeId: serverId(trustDomain, datacenter),
    dnsNames: [servername, 'localhost', '127.0.0.1'],
    publicKey: createPublicKey(key),
    signer: signerOf(signing),
    validity: { notBeforeMs: nowMs - 60_000, notAfterMs: nowMs + 60_000 },
  })
  const [near, far] = duplexPair()
  try {
    const own = { cert: leaf + chainOf(signing.root, nowMs).join(''), key: privateKeyPem(key), ...trustOnly(anchor) }
    const server = createServer({ ...own, requestCert: true, rejectUnauthorized: false })
    trustIntermediates(server)
    const accepted = new Promise<TLSSocket>((resolve, reject) => server.on('secureConnection', resolve).on('tlsClientError', reject))
    server.emit('connection', far)
    const client = connectTls({ ...own, socket: near, servername }).on('error', () => undefined)
    const [, socket] = await Promise.all([once(client, 'secureConnect'), accepted])
    return socket.on('error', () => undefined).authorized ? undefined : String(socket.authorizationError)
  } catch (error) {
    return messageOf(error)
  } finally {
    near.destroy()
    far.destroy()
  }
}

export async function checkByHandshake(signing: SigningRoot, datacenter: string): Promise<void> {
  const problem = await handshakeProblem(signing, signing.root.rootCert, datacenter)
  if (problem !== undefined)
    throw providerError(
      `a trial certificate of this CA fails a TLS handshake (${problem}); check its signature algorithms, dates, path lengths, key usages and name constraints, and the clock of this server`,
    )
}

function certificatesOf(text: string, subject: string): X509Certificate[] {
  try {
    const certificates = certificateBlocks(text).map(block => new X509Certificate(block))
    if (certificates.length > 0) return certificates
  } catch {
    // Reported below.
  }
  throw providerError(`the certificate of ${subject} cannot be read; give PEM blocks CERTIFICATE`)
}

const pemOf = (certificate: X509Certificate) => joinedPems([certificate.toString()])
const nameOf = (name: string | undefined) => (name ?? '').replaceAll('\n', ', ')
