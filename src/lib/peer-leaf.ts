/** Reads the leaf certificate of a TLS peer. Node's `getPeerX509Certificate` never frees the issuers that were sent with it, 4 KiB each. */
import { X509Certificate } from 'node:crypto'
import type { PeerCertificate, TLSSocket } from 'node:tls'

/** By SHA-256 fingerprint. Parsing is a large part of a handshake. */
const leaves = new Map<string, X509Certificate>()
const maxLeaves = 256

export function peerLeaf(socket: TLSSocket): X509Certificate | undefined {
  const sent = socket.getPeerCertificate() as PeerCertificate | null
  if (!sent?.raw) return undefined
  let leaf = leaves.get(sent.fingerprint256)
  if (leaf === undefined) leaves.set(sent.fingerprint256, (leaf = new X509Certificate(sent.raw)))
  if (leaves.size > maxLeaves) leaves.delete(leaves.keys().next().value!)
  return leaf
}
