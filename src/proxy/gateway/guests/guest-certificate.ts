/**
 * Chooses the certificate that a mesh gateway presents to guests (partners that call with client certificates): its own leaf, or one from
 * files. While the configured certificate cannot be loaded, does not cover the guests' domain or lacks its issuer, the last usable one stays
 * in use, so a mistyped path or an incomplete renewal locks nobody out.
 */
import { X509Certificate } from 'node:crypto'
import { readFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import type { Self } from '../../../mesh/snapshot/snapshot.ts'
import { guestSettingsKey, reportLimits, type GuestsReport } from '../../../wire/proxies/traffic-report.ts'
import { certificateLimits, Certificates, type CertificatesOptions, type KeyPair } from '../../control/certificates.ts'
import { readBundle } from '../../identity/peer-identity.ts'

const chains = new WeakMap<KeyPair, { leaf: X509Certificate; hasIssuer: boolean; nextRootReadMs: number }>()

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
    if (configured && this.#problemOf(configured) === undefined) this.#lastUsable = configured
    return this.#coversDomain(this.#lastUsable) ? this.#lastUsable : configured
  }

  /** Describes the configured files for the traffic report. Returns undefined if the gateway presents its own leaf. */
  report(): GuestsReport['certificate'] {
    const { domain = '', certificate } = this.#settings ?? {}
    if (certificate === undefined || certificate.source === 'mesh') return undefined
    const [pair, failure] = [this.#certificates.pair(certificate), this.#certificates.problem(certificate)]
    const problem = failure ? `cannot be loaded${pair ? ' again' : ''}: ${failure}` : pair && this.#problemOf(pair)
    const presented = this.current()
    const tried = this.#certificates.tried(certificate)
    return {
      settings: tried?.source === 'files' ? guestSettingsKey(domain, tried.certFile, tried.keyFile) : undefined,
      notAfterMs: presented && Date.parse(chainOf(presented).leaf.validTo),
      problem: problem?.slice(0, reportLimits.nameLength),
      isUsable: this.#coversDomain(this.#lastUsable),
    }
  }

  close(): void {
    this.#certificates.close()
  }

  #problemOf(configured: KeyPair): string | undefined {
    if (!this.#coversDomain(configured)) return `does not cover *.${this.#settings?.domain}`
    // Only guests know which roots they trust, so an omitted private root cannot be told from an omitted intermediate.
    const [chain, { certificate }] = [chainOf(configured), this.#settings!]
    if (certificate.source === 'files' && !chain.hasIssuer && performance.now() >= chain.nextRootReadMs) {
      chain.nextRootReadMs = performance.now() + certificateLimits.checkEveryMs
      chain.hasIssuer = hasRootBeside(chain.leaf, certificate.certFile)
    }
    if (certificate.source === 'mesh' || chain.hasIssuer) return undefined
    return 'lacks the certificate of its issuer, an intermediate or a private root, which must follow it in the file'
  }

  #coversDomain(pair: KeyPair | undefined): boolean {
    const names = pair && chainOf(pair).leaf.subjectAltName?.toLowerCase().split(', ')
    return names?.includes(`dns:*.${this.#settings?.domain}`) === true
  }
}

/** cert-manager leaves a root out of `tls.crt`, and writes it to `ca.crt`. */
function hasRootBeside(leaf: X509Certificate, certFile: string): boolean {
  try {
    const all = readBundle([readFileSync(join(dirname(certFile), 'ca.crt'), 'utf8')])
    return all.some(each => each.verify(each.publicKey) && leaf.verify(each.publicKey))
  } catch {
    return false
  }
}

/** A self-signed certificate is its own issuer. */
function chainOf(pair: KeyPair) {
  if (!chains.has(pair)) {
    const leaf = new X509Certificate(pair.certPem)
    chains.set(pair, { leaf, hasIssuer: readBundle([pair.certPem]).some(each => leaf.verify(each.publicKey)), nextRootReadMs: 0 })
  }
  return chains.get(pair)!
}
