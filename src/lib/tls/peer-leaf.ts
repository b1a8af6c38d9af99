/** Reads the leaf certificate of a TLS peer. Node's `getPeerX509Certificate` never frees the issuers that were sent with it, 4 KiB each. */
import { X509Certificate } from 'node:crypto'
import type { PeerCertificate, TLSSocket } from 'node:tls'
import { RecentMap } from '../collections/recent-map.ts'

/** Parsed certificates by SHA-256 fingerprint. They are cached because parsing is a large part of a handshake's cost. */
const leaves = new RecentMap<X509Certificate>(1024)

export function peerLeaf(socket: TLSSocket): X509Certificate | undefined {
  const sent = socket.getPeerCertificate() as PeerCertificate | null
  if (!sent?.raw) return undefined
  let leaf = leaves.get(sent.fingerprint256)
  if (leaf === undefined) leaves.set(sent.fingerprint256, (leaf = new X509Certificate(sent.raw)))
  return leaf
}
