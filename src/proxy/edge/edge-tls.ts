/**
 * Terminates TLS at one port of an edge gateway, with the certificate that matches the client's server name (SNI). No client certificate is
 * requested.
 */
import { constants, X509Certificate } from 'node:crypto'
import type { Socket } from 'node:net'
import { createSecureContext, TLSSocket, type SecureContext } from 'node:tls'
import type { EdgeTls } from '../../mesh/snapshot/edge-listener.ts'
import { opensslCipher, tlsVersion } from '../../mesh/config/tls-settings.ts'
import type { KeyPair } from '../control/certificates.ts'

const ofVersion3 = ['TLS_AES_128_GCM_SHA256', 'TLS_AES_256_GCM_SHA384', 'TLS_CHACHA20_POLY1305_SHA256']
const ofVersion2 = ['ECDHE+AESGCM', 'ECDHE+CHACHA20']

export class EdgeTlsServer {
  readonly pairs: readonly KeyPair[]
  readonly #contexts: readonly { leaf: X509Certificate; context: SecureContext }[]
  readonly #protocols: string[] | undefined

  constructor(settings: EdgeTls, pairs: readonly KeyPair[], isHttp: boolean) {
    const named = settings.cipherSuites.flatMap(each => opensslCipher(each) ?? [])
    const options = {
      minVersion: tlsVersion(settings.minVersion, 'TLSv1.2'),
      maxVersion: tlsVersion(settings.maxVersion, 'TLSv1.3'),
      ciphers: [...ofVersion3, ...(named.length > 0 ? named : ofVersion2)].join(':'),
      honorCipherOrder: true,
      secureOptions: constants.SSL_OP_NO_RENEGOTIATION,
    }
    this.pairs = pairs
    this.#protocols = isHttp ? ['h2', 'http/1.1'] : undefined
    this.#contexts = pairs.map(({ certPem, keyPem }) => ({
      leaf: new X509Certificate(certPem),
      context: createSecureContext({ ...options, cert: certPem, key: keyPem }),
    }))
  }

  /** Begins the handshake; the returned socket emits `secure` when it is complete. `pairs` must not be empty. */
  accept(raw: Socket): TLSSocket {
    return new TLSSocket(raw, {
      isServer: true,
      secureContext: this.#contexts[0]!.context,
      ...(this.#protocols && { ALPNProtocols: this.#protocols }),
      ...(this.#contexts.length > 1 && { SNICallback: (name, done) => done(null, this.#contextOf(name)) }),
    })
  }

  /** Finds the context for a server name. A certificate with the exact name takes precedence over a wildcard. */
  #contextOf(name: string): SecureContext | undefined {
    if (!/^[\w.-]+$/.test(name)) return undefined
    const find = (wildcards: boolean) => this.#contexts.find(({ leaf }) => leaf.checkHost(name, { wildcards }) !== undefined)
    return (find(false) ?? find(true))?.context
  }
}
