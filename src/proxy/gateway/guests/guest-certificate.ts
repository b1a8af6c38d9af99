/**
 * Chooses the certificate that a mesh gateway presents to guests (partners that call with client certificates): its own leaf, or one from
 * files. While the configured certificate cannot be loaded or does not cover the guests' domain, the last usable one stays in use, so a
 * mistyped path locks nobody out.
 */
import { X509Certificate } from 'node:crypto'
import type { Self } from '../../../mesh/snapshot/snapshot.ts'
import { guestSettingsKey, reportLimits, type GuestsReport } from '../../../wire/traffic-report.ts'
import { Certificates, type CertificatesOptions, type KeyPair } from '../../control/certificates.ts'

const leaves = new WeakMap<KeyPair, X509Certificate>()

export class GuestCertificate {
  readonly #certificates: Certificates
  #settings: Self['guests']
  #lastUsable: KeyPair | undefined

  constructor(options: CertificatesOptions) {
    this.#certificates = new Certificates(options)
  }

  /** The name of the `file-system-certificate` if its files have never been loaded. */
  get missing(): string | undefined {
    return this.#certificates.missing[0]
  }

  /** Resolves after the first attempt to load the files. */
  update(settings: Self['guests'], leaf: KeyPair | undefined): Promise<void> {
    // Remember the certificate of the former settings, even if no guest has called with it.
    this.current()
    this.#settings = settings
    return this.#certificates.update(settings ? [settings.certificate] : [], leaf)
  }

  /** Returns the same object until the certificate changes. */
  current(): KeyPair | undefined {
    const configured = this.#settings && this.#certificates.pair(this.#settings.certificate)
    if (this.#coversDomain(configured)) this.#lastUsable = configured
    return this.#coversDomain(this.#lastUsable) ? this.#lastUsable : configured
  }

  /** Describes the configured files for the traffic report. Returns undefined if the gateway presents its own leaf. */
  report(): GuestsReport['certificate'] {
    const { domain = '', certificate } = this.#settings ?? {}
    if (certificate === undefined || certificate.source === 'mesh') return undefined
    const [pair, failure] = [this.#certificates.pair(certificate), this.#certificates.problem(certificate)]
    const mismatch = pair && !this.#coversDomain(pair) ? `does not cover *.${domain}` : undefined
    const problem = failure ? `cannot be loaded${pair ? ' again' : ''}: ${failure}` : mismatch
    const presented = this.current()
    const tried = this.#certificates.tried(certificate)
    return {
      settings: tried?.source === 'files' ? guestSettingsKey(domain, tried.certFile, tried.keyFile) : undefined,
      notAfterMs: presented && Date.parse(leafOf(presented).validTo),
      problem: problem?.slice(0, reportLimits.nameLength),
      isUsable: this.#coversDomain(presented),
    }
  }

  close(): void {
    this.#certificates.close()
  }

  #coversDomain(pair: KeyPair | undefined): boolean {
    const names = pair && leafOf(pair).subjectAltName?.toLowerCase().split(', ')
    return names?.includes(`dns:*.${this.#settings?.domain}`) === true
  }
}

function leafOf(pair: KeyPair): X509Certificate {
  if (!leaves.has(pair)) leaves.set(pair, new X509Certificate(pair.certPem))
  return leaves.get(pair)!
}
