/**
 * The certificate of a TLS listener and the CAs of its clients. The certificate comes from files, which may change at any time, or from the
 * cluster's CA, and is renewed then. Invariant: there is always a usable certificate. Unusable files are logged and change nothing.
 */
import type { SecureContextOptions } from 'node:tls'
import { systemClock, type Clock } from '../../../lib/clock.ts'
import { messageOf } from '../../../lib/errors.ts'
import type { Logger } from '../../../lib/log.ts'
import { ruleOptions } from '../../lib/tls-suites.ts'
import type { CertificateAuthority } from '../../identity/ca/authority.ts'
import { keepCertificateFresh, type ServerCertificate } from '../../identity/ca/fresh-certificate.ts'
import type { ListenerTls } from '../../config/tls-settings.ts'
import type { PeriodicTask } from '../../lib/periodic-task.ts'
import { pollFiles } from '../../lib/poll-files.ts'
import { loadTlsFiles, versionOfTlsFiles, type LoadedFiles } from './tls-files.ts'

export interface ListenerCertificatesOptions {
  settings: ListenerTls
  ca: Pick<CertificateAuthority, 'onRootsChanged'>
  /** Issues a certificate from the cluster's CA, for a listener without files. */
  issue: () => Promise<ServerCertificate>
  logger: Logger
  clock?: Clock
  /** Interval between two checks of the files. */
  everyMs?: number
}

const checkEveryMs = 500

export class ListenerCertificates {
  readonly #options: ListenerCertificatesOptions
  readonly #listeners = new Set<() => void>()
  readonly #polling: PeriodicTask
  #settings: ListenerTls
  #files: LoadedFiles
  #own: ServerCertificate | undefined
  #renewal: { close(): void } | undefined
  /** The version of the files that were last loaded or reported as unusable. */
  #handled: string
  #closed = false

  private constructor(options: ListenerCertificatesOptions, version: string, files: LoadedFiles) {
    this.#options = options
    this.#settings = options.settings
    this.#files = files
    this.#handled = version
    const { everyMs = checkEveryMs, logger } = options
    this.#polling = pollFiles(
      { everyMs, logger },
      () => versionOfTlsFiles(this.#settings),
      version => this.#loadChanged(version),
    )
  }

  /** Loads the listener's certificates. Throws if the files cannot be used. */
  static async open(options: ListenerCertificatesOptions): Promise<ListenerCertificates> {
    const version = await versionOfTlsFiles(options.settings)
    const certificates = new ListenerCertificates(options, version, loadTlsFiles(options.settings))
    try {
      if (!certificates.#files.pair) await certificates.#useClusterCa()
      return certificates
    } catch (error) {
      certificates.close()
      throw error
    }
  }

  /** Options for node:tls. */
  context(): SecureContextOptions {
    const pair = this.#files.pair ?? { cert: this.#own!.certPem, key: this.#own!.privateKeyPem }
    return { ...ruleOptions(this.#settings), ...pair, ...(this.#files.authorities && { ca: this.#files.authorities }) }
  }

  get verifiesClients(): boolean {
    return this.#settings.verifyIncoming
  }

  onChange(listener: () => void): void {
    this.#listeners.add(listener)
  }

  /** Applies new settings and reads the files again. Throws, and changes nothing, if they cannot be used. */
  async reload(settings: ListenerTls): Promise<void> {
    const version = await versionOfTlsFiles(settings)
    const files = loadTlsFiles(settings)
    if (!files.pair) await this.#useClusterCa()
    this.#settings = settings
    this.#apply(files, version)
  }

  close(): void {
    this.#closed = true
    this.#polling.stop()
    this.#renewal?.close()
    this.#listeners.clear()
  }

  #apply(files: LoadedFiles, version: string): void {
    this.#files = files
    this.#handled = version
    this.#notify()
  }

  #notify(): void {
    for (const listener of this.#listeners) listener()
  }

  #loadChanged(version: string): void {
    if (version === this.#handled) return
    const { logger } = this.#options
    try {
      this.#apply(loadTlsFiles(this.#settings), version)
      logger.info({ files: this.#settings.pair }, 'the TLS files have changed; new connections get the new certificate')
    } catch (error) {
      this.#handled = version
      logger.error({ error: messageOf(error) }, 'the TLS files have changed and cannot be used; the listener keeps its certificate')
    }
  }

  /** Gets a certificate from the cluster's CA when one is first needed, and renews it from then on. */
  async #useClusterCa(): Promise<void> {
    if (this.#own) return
    const { ca, issue, logger, clock = systemClock } = this.#options
    const first = (this.#own = await issue())
    if (this.#closed) return
    const use = (certificate: ServerCertificate) => {
      this.#own = certificate
      if (!this.#files.pair) this.#notify()
    }
    this.#renewal = keepCertificateFresh(first, { ca, issue, use, server: 'HTTPS', clock, logger })
  }
}
