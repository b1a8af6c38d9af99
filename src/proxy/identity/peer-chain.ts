/**
 * Reads the certificate chain of a TLS connection, working around a memory leak: Node's `getPeerX509Certificate` never frees the issuers
 * that were sent with the leaf, 4 KiB each. It is therefore called only if the leaf verifies neither against the roots alone nor with
 * cached intermediates, which this leaf or another leaf of the same issuer presented earlier. `getPeerCertificate(true)` is no substitute:
 * it follows only one path, and continues that path in the local trust store.
 */
import type { X509Certificate } from 'node:crypto'
import type { TLSSocket } from 'node:tls'
import { LRUCache } from 'lru-cache'
import { peerLeaf } from '../../lib/tls/peer-leaf.ts'
import { authenticate, readBundle, type RootsOf } from './peer-identity.ts'

/** Maximum length of a chain, leaf included. A longer chain is treated as empty. */
export const maxChain = 8

const chains = new WeakMap<TLSSocket, { chain: X509Certificate[]; isPresented: boolean }>()
/** Connections that `authenticatePeer` has accepted before. */
const accepted = new WeakSet<TLSSocket>()
/** Cached intermediates by the fingerprint of their leaf, trusted or not. They are verified again at each use. */
const knownIssuers = new LRUCache<string, readonly X509Certificate[]>({ max: 4096 })
/**
 * Cached intermediates of the last trusted leaf, by the name of its issuer. Without this cache, every new leaf of a company's own CA would
 * leak memory.
 */
const issuersByName = new LRUCache<string, readonly X509Certificate[]>({ max: 4096 })
/**
 * When to read the chain of a rejected leaf again. A leaf is listed after it has presented the same untrusted chain twice. The key is its
 * fingerprint and OpenSSL's verdict on the handshake, so a chain that OpenSSL now verifies is read at once: the peer has repaired it.
 * Entries also expire, because OpenSSL may have verified the rejected chain too, with the root of another trust domain.
 */
const rejectedUntilMs = new LRUCache<string, number>({ max: 4096 })
const rereadMs = 60_000

/** Authenticates the other end of a connection, with cached intermediates if possible. It may be called again with other roots. */
export function authenticatePeer(socket: TLSSocket, rootsOf: RootsOf): ReturnType<typeof authenticate> {
  const result = authenticateChain(socket, rootsOf)
  if (result.ok) accepted.add(socket)
  return result
}

function authenticateChain(socket: TLSSocket, rootsOf: RootsOf): ReturnType<typeof authenticate> {
  const chain = knownChain(socket)
  const known = authenticate(chain, rootsOf, Date.now())
  if (known.ok || known.reason !== 'untrusted' || chains.get(socket)!.isPresented) return known
  const leaf = chain[0]!.fingerprint256
  // This connection may have been opened before the cached intermediates of its leaf changed.
  const isCurrent = String(chain.slice(1)) === String(knownIssuers.get(leaf))
  // OpenSSL's verdict on a connection that was accepted before is about earlier roots, so it says nothing about new handshakes.
  const rejection = `${leaf} ${accepted.has(socket) ? 'open' : socket.authorized}`
  if (isCurrent && performance.now() < (rejectedUntilMs.get(rejection) ?? 0)) return known
  const presented = presentedChain(socket)
  if (presented.length > 1) {
    if (String(presented) === String(chain)) rejectedUntilMs.set(rejection, performance.now() + rereadMs)
    // Leaves with the same issuers share one copy.
    knownIssuers.set(leaf, readBundle(presented.slice(1).map(String)))
  }
  const result = authenticate(presented, rootsOf, Date.now())
  if (result.ok && presented.length > 1) issuersByName.set(presented[0]!.issuer, knownIssuers.get(leaf))
  return result
}

/** Returns the chain as read or cached so far, leaf first, even after the connection has closed. Empty if the peer sent no certificate. */
export function knownChain(socket: TLSSocket): X509Certificate[] {
  const known = chains.get(socket)
  if (known) return known.chain
  const leaf = peerLeaf(socket)
  const chain = leaf ? [leaf, ...(knownIssuers.get(leaf.fingerprint256) ?? issuersByName.get(leaf.issuer) ?? [])] : []
  chains.set(socket, { chain, isPresented: false })
  return chain
}

/** Replaces the chain of the handshake for all later checks. The caller must have verified that the peer holds its key (renewal.ts). */
export function replaceChain(socket: TLSSocket, chain: X509Certificate[]): void {
  chains.set(socket, { chain, isPresented: true })
}

/** Returns the chain as the peer sent it. This function calls `getPeerX509Certificate`, which leaks memory. */
export function presentedChain(socket: TLSSocket): X509Certificate[] {
  // Node returns the chain only once for a connection.
  const known = chains.get(socket)
  if (known?.isPresented) return known.chain
  const chain: X509Certificate[] = []
  for (let next = socket.getPeerX509Certificate(); next && chain.length <= maxChain; next = next.issuerCertificate) chain.push(next)
  if (chain.length > maxChain) chain.length = 0
  chains.set(socket, { chain, isPresented: true })
  return chain
}
