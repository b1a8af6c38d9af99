/**
 * Opens connections to a service outside the mesh: in plaintext, or by TLS with the files that the gateway's config entry names for it.
 * Replaced files apply to new connections within a second. While the files are unusable, their last usable contents stay in use. If they
 * were never usable, nothing is dialled.
 */
import { X509Certificate } from 'node:crypto'
import { readFileSync } from 'node:fs'
import { isIP, type Socket } from 'node:net'
import { checkServerIdentity, createSecureContext, type SecureContext } from 'node:tls'
import { type Dialed, dialPlain, dialPublicTls } from '../../lib/dial/connect.ts'
import { hostPort } from '../../lib/net/address.ts'
import { keepAlive } from '../../lib/dial/keep-alive.ts'
import { messageOf } from '../../lib/errors.ts'
import { trustOnly } from '../../lib/tls/tls-trust.ts'
import { isHttp2, isHttpLike } from '../../mesh/config/protocol.ts'
import type { Endpoint, LinkedService } from '../../mesh/snapshot/snapshot.ts'
import type { OutsideDialer } from '../upstream/upstream-dialer.ts'

type Tls = NonNullable<LinkedService['tls']>

/** `hostName` is the name that the instance has registered, if its address comes from DNS. */
export type ResolvedEndpoint = Endpoint & { hostName?: string | undefined }

const rereadMs = 1000

export class ServiceDialer implements OutsideDialer {
  key = ''
  readonly #onFailure: (text: string) => void
  readonly #onUnreached: (address: string) => void
  #service = ''
  #alpn: string[] = []
  #tls: Tls | undefined
  #files: { text: string; context: SecureContext } | undefined
  #readAtMs = -Infinity

  /** `onUnreached` gets each address that fails, unless TLS verifies the name of the service. */
  constructor(onFailure: (text: string) => void, onUnreached: (address: string) => void) {
    this.#onUnreached = onUnreached
    this.#onFailure = onFailure
  }

  update({ tls, self: { service, protocol } }: LinkedService): void {
    this.#service = service
    this.#alpn = isHttp2(protocol) ? ['h2'] : isHttpLike(protocol) ? ['http/1.1'] : []
    const key = JSON.stringify(tls ?? null)
    if (key === this.key) return
    this.key = key
    this.#tls = tls
    this.#files = undefined
    this.#readAtMs = -Infinity
    // Read the files now, so that a wrong path is logged before the first call.
    if (tls) this.#context(tls)
  }

  async dial(endpoint: ResolvedEndpoint, timeoutMs: number): Promise<Dialed<Socket>> {
    const dialed = await (this.#tls ? this.#dialTls(endpoint, this.#tls, timeoutMs) : dialPlain(endpoint, timeoutMs))
    if (dialed.ok) keepAlive(dialed.stream, true)
    else
      this.#onFailure(
        `cannot reach ${this.#service} at ${hostPort(endpoint.address, endpoint.port)}: ${dialed.tlsFault?.text ?? dialed.cause ?? dialed.reset}`,
      )
    if (!dialed.ok && !this.#tls) this.#onUnreached(endpoint.address)
    return dialed
  }

  #dialTls(endpoint: ResolvedEndpoint, tls: Tls, timeoutMs: number): Promise<Dialed<Socket>> | Dialed<Socket> {
    const secureContext = this.#context(tls)
    if (secureContext === undefined)
      return { ok: false, reason: 'refused', reset: 'remote connection failure', cause: 'unusable TLS files' }
    const name = tls.sni || (endpoint.hostName ?? endpoint.address)
    return dialPublicTls(endpoint, timeoutMs, {
      secureContext,
      // RFC 6066 3 allows no address as a server name.
      ...(isIP(name) === 0 && { servername: name }),
      ...(this.#alpn.length > 0 && { ALPNProtocols: this.#alpn }),
      checkServerIdentity: (_host, certificate) => checkServerIdentity(name, certificate),
    })
  }

  #context({ caFile, certFile, keyFile }: Tls): SecureContext | undefined {
    if (performance.now() - this.#readAtMs < rereadMs) return this.#files?.context
    this.#readAtMs = performance.now()
    try {
      const [ca, cert, key] = [caFile, certFile, keyFile].map(path => (path ? readFileSync(path, 'utf8') : undefined))
      const text = [ca, cert, key].join('\0')
      if (text === this.#files?.text) return this.#files.context
      // This throws if the CA file contains no certificate.
      void new X509Certificate(ca!)
      this.#files = { text, context: createSecureContext({ ...trustOnly(ca!), cert, key, minVersion: 'TLSv1.2' }) }
    } catch (error) {
      const paths = [caFile, certFile, keyFile].filter(Boolean).join(', ')
      const result = this.#files ? 'the previous ones stay in use' : 'its calls fail'
      this.#onFailure(
        `cannot use the TLS files of ${this.#service} (${paths}): ${messageOf(error)}; ${result} until they are corrected on this host`,
      )
    }
    return this.#files?.context
  }
}
