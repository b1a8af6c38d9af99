/**
 * Reads the leaf certificate of a TLS peer, and avoids two faults of Node. `getPeerX509Certificate` never frees the issuers that were sent
 * with the leaf, 4 KiB each. `getPeerCertificate` ends the process on some versions (crashing-nodes.ts), so there the leaf is read from the
 * TLS session.
 */
import type { X509Certificate } from 'node:crypto'
import type { DetailedPeerCertificate, PeerCertificate, TLSSocket } from 'node:tls'
import { RecentMap } from '../collections/recent-map.ts'
import { sessionCertificate } from '../node-internals/session-certificate.ts'
import { nodeCrypto, nodeTls } from '../node-on-demand.ts'
import { keyOf } from './certificate-key.ts'
import { crashesOnCurves } from './crashing-nodes.ts'

const isAffected = crashesOnCurves(process.version)
const nistCurves = new Set(['prime256v1', 'secp384r1', 'secp521r1'])
let isGuarded = false

/** Parsed certificates by SHA-256 digest. They are cached because parsing is a large part of a handshake's cost. */
const leaves = new RecentMap<X509Certificate>(1024)

export function peerLeaf(socket: TLSSocket): X509Certificate | undefined {
  const raw = isAffected ? sessionCertificate(socket) : (socket.getPeerCertificate() as PeerCertificate | null)?.raw
  if (!raw) return undefined
  const { hash, X509Certificate: Certificate } = nodeCrypto()
  const digest = hash('sha256', raw)
  let leaf = leaves.get(digest)
  if (leaf === undefined) leaves.set(digest, (leaf = new Certificate(raw)))
  return leaf
}

/**
 * Replaces `getPeerCertificate` on an affected Node, because grpc-js and Node's own check of a server's name call it on sockets that we
 * cannot reach. An app that hosts a sidecar in its process still gets the issuers that it asks for.
 */
export function guardPeerCertificates(): void {
  if (!isAffected || isGuarded) return
  isGuarded = true
  const { prototype } = nodeTls().TLSSocket
  const original = Reflect.get(prototype, 'getPeerCertificate') as (this: TLSSocket, withIssuers?: boolean) => DetailedPeerCertificate
  function getPeerCertificate(this: TLSSocket & { secureConnecting?: boolean }, withIssuers?: boolean): object {
    const leaf = withIssuers && !this.secureConnecting ? undefined : peerLeaf(this)
    if (leaf === undefined) return original.call(this, withIssuers)
    const described = describe(leaf)
    // During the handshake, Node asks for the issuers only to pass them to `checkServerIdentity`, which usually ignores them.
    const issuer = { get: () => original.call(this, true).issuerCertificate, configurable: true }
    return withIssuers ? Object.defineProperty(described, 'issuerCertificate', issuer) : described
  }
  Object.assign(prototype, { getPeerCertificate })
}

/** Returns what `getPeerCertificate` would. For a key that Node may crash on, the details of the key are left out. */
function describe(leaf: X509Certificate): object {
  const key = keyOf(leaf)
  if (key && (key.type !== 'ec' || nistCurves.has(key.namedCurve ?? ''))) return leaf.toLegacyObject()
  const { subjectAltName: subjectaltname, validFrom: valid_from, validTo: valid_to, keyUsage: ext_key_usage } = leaf
  const { ca, serialNumber, fingerprint, fingerprint256, fingerprint512, raw } = leaf
  const names = { subject: attributesOf(leaf.subject), issuer: attributesOf(leaf.issuer), subjectaltname }
  return { ...names, ca, valid_from, valid_to, ext_key_usage, serialNumber, fingerprint, fingerprint256, fingerprint512, raw }
}

/** Node prints one attribute of a name on each line, and escapes line feeds in values. An empty name is undefined. */
function attributesOf(name: string | undefined): Record<string, string | string[]> {
  const attributes = new Map<string, string | string[]>()
  for (const [, type, value] of (name ?? '').matchAll(/(?:^|\n| \+ )([\w.]+)=((?:(?! \+ )[^\n])*)/g))
    attributes.set(type!, attributes.has(type!) ? [attributes.get(type!)!, value!].flat() : value!)
  return Object.fromEntries(attributes)
}
