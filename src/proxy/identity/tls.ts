/**
 * TLS contexts of a proxy. They are cached, and have as few roots as possible: building one with 200
 * roots blocks for 27 ms. TLS sessions are never resumed, because a resumed session would still be accepted after its root was removed.
 */
import { constants, createHash } from 'node:crypto'
import { createSecureContext, DEFAULT_CIPHERS, type SecureContext, type SecureContextOptions } from 'node:tls'
import { LRUCache } from 'lru-cache'
import { trustOnly } from '../../lib/tls/tls-trust.ts'
import { noTlsLimits, type TlsLimits } from '../../mesh/config/mesh-tls.ts'
import { isHttp2 } from '../../mesh/config/protocol.ts'
import { isthmusHttp2 } from '../http2/alpn.ts'
import { readBundle } from './peer-identity.ts'

/** The proxy's own leaf certificate with its key. Never logged or shown. */
export interface ProxyIdentity {
  uri: string
  /** The leaf, followed by its intermediates. */
  certPem: string
  keyPem: string
  /** SHA-256 of the leaf. Pooled connections are tied to it. */
  generation: string
  validAfterMs: number
  validBeforeMs: number
}

export type PresentedCertificate = Pick<ProxyIdentity, 'certPem' | 'keyPem' | 'generation'>

/** Prefers AES-128: it has ten rounds instead of the fourteen of AES-256, which costs less CPU for long bodies. */
const defaultCiphers = `TLS_AES_128_GCM_SHA256:${DEFAULT_CIPHERS}`
const ciphersOfVersion3 = ['TLS_AES_128_GCM_SHA256', 'TLS_AES_256_GCM_SHA384', 'TLS_CHACHA20_POLY1305_SHA256']

/**
 * Options for both clients and servers. The handshake checks a chain against all `rootPems`; `authenticate` (peer-identity.ts) then
 * checks it against the roots of one trust domain.
 */
export function contextOptions(identity: PresentedCertificate, rootPems: readonly string[], limits = noTlsLimits): SecureContextOptions {
  return {
    cert: identity.certPem,
    key: identity.keyPem,
    // Pass each root separately: in a PEM text with several certificates, Node stops reading at the first bad one.
    ...trustOnly(readBundle(rootPems).map(root => root.toString())),
    minVersion: limits.minVersion,
    maxVersion: limits.maxVersion,
    ciphers: limits.ciphers.length === 0 ? defaultCiphers : [...ciphersOfVersion3, ...limits.ciphers].join(':'),
    secureOptions: constants.SSL_OP_NO_TICKET | constants.SSL_OP_NO_RENEGOTIATION,
  }
}

/** All upstreams of a trust domain have the same list of roots, so it is hashed once. */
const rootDigests = new WeakMap<readonly string[], string>()

/** Identifies the certificate and the roots of a context, so that an equal one is reused. */
export function contextKey(identity: PresentedCertificate, rootPems: readonly string[]): string {
  let digest = rootDigests.get(rootPems)
  if (digest === undefined) rootDigests.set(rootPems, (digest = createHash('sha256').update(rootPems.join('\0')).digest('hex')))
  return `${identity.generation} ${digest}`
}

/** Cached client contexts. Upstreams of the same trust domain share one. */
export class ClientContexts {
  readonly #contexts = new LRUCache<string, SecureContext>({ max: 256 })
  #limits: TlsLimits | undefined

  /** Sets the TLS versions and ciphers of the contexts that `get` returns. Their keys change too, so pooled connections are replaced. */
  setLimits(limits: TlsLimits | undefined): void {
    this.#limits = limits
  }

  /** Once the cache is full, contexts are built on demand. A renewed certificate would otherwise need one for each peer at once. */
  get(identity: ProxyIdentity, rootPems: readonly string[]): { key: string; context: () => SecureContext } {
    const limits = this.#limits
    const key = contextKey(identity, rootPems) + (limits ? JSON.stringify(limits) : '')
    const context = () => {
      let cached = this.#contexts.get(key)
      if (!cached) this.#contexts.set(key, (cached = createSecureContext(contextOptions(identity, rootPems, limits))))
      return cached
    }
    if (this.#contexts.size < this.#contexts.max) context()
    return { key, context }
  }
}

/** ALPN protocol for many streams over one connection (proxy/mux), spoken between isthmus proxies. */
export const muxProtocol = 'isthmus-mux/1'
/** ALPN protocol with the framing of `muxProtocol`, where each stream carries one TCP connection. */
export const tcpMuxProtocol = 'isthmus-tcp-mux/1'
/** ALPN protocol for one TCP connection without multiplexing. */
export const plainTcpProtocol = 'isthmus-tcp/1'
/** The ALPN protocols of sessions between isthmus proxies. */
export const ownProtocols = [muxProtocol, tcpMuxProtocol, isthmusHttp2]
/**
 * The ALPN protocols that a caller offers to a TCP service. An isthmus proxy that knows neither selects the first, which means no
 * multiplexing.
 */
export const tcpProtocols = [plainTcpProtocol, tcpMuxProtocol]

/**
 * Selects a protocol from a client's ALPN offer. Falls back to the client's first offer, because without a selection Node aborts the
 * handshake, also with an Envoy.
 */
export function chooseAlpn(offered: readonly string[], protocol: string): string | undefined {
  if (protocol === 'http' && offered.includes(muxProtocol)) return muxProtocol
  if (protocol === 'tcp' && offered.includes(tcpMuxProtocol)) return tcpMuxProtocol
  if (isHttp2(protocol) && offered.includes(isthmusHttp2)) return isthmusHttp2
  if (isHttp2(protocol) && offered.includes('h2')) return 'h2'
  if (offered.includes('http/1.1')) return 'http/1.1'
  if (offered.includes('h2')) return 'h2'
  return offered[0]
}
