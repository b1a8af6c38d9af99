/**
 * Loads the keys for the jwt-providers of a proxy's plan, from URIs and files. Keys are used only while their provider still names the URI
 * or file that they came from. The loading code is imported when the first such provider appears.
 */
import { systemClock, type Clock } from '../../lib/clock.ts'
import { logInternalError } from '../../lib/internal-error.ts'
import type { Logger } from '../../lib/log.ts'
import { isSameJson } from '../../lib/collections/same-json.ts'
import type { KeySource } from '../../mesh/config/key-source.ts'
import type { JwtProviderResource } from '../../mesh/snapshot/snapshot.ts'
import type { Key, LoadedKeys } from '../../wire/jwt/jwt-verifier.ts'
import type { KeyFailure, KeyRefresher } from '../../wire/jwt/key-refresher.ts'

/** Longest time that a starting proxy waits for keys. */
const startWaitMs = 5000
const notRead: readonly Key[] = []

export interface ProviderKeysOptions {
  logger: Logger
  /** Called when a fetch has changed `loaded`. Not called for changes that `update` makes. */
  onChange: () => void
  clock?: Clock
  failures?: Set<KeyFailure>
}

interface Followed {
  source: KeySource
  refresher?: KeyRefresher
  firstAttempt?: Promise<void>
}

export class ProviderKeys {
  readonly #options: Required<ProviderKeysOptions>
  readonly #followed = new Map<string, Followed>()
  readonly #loaded = new Map<string, LoadedKeys>()

  constructor(options: ProviderKeysOptions) {
    this.#options = { clock: systemClock, failures: new Set(), ...options }
  }

  /** The loaded keys by provider name. An entry is replaced when its keys change. */
  get loaded(): ReadonlyMap<string, LoadedKeys> {
    return this.#loaded
  }

  /**
   * Describes each provider whose key source has not answered yet. Asynchronous sources are left out, because a starting proxy does not
   * wait for them.
   */
  get missing(): string[] {
    const awaited = [...this.#followed].filter(([name, { source }]) => !source.remote?.isAsync && this.#loaded.get(name)?.keys === notRead)
    return awaited.map(([name]) => `the keys of the jwt-provider ${name}`)
  }

  /**
   * Loads and refreshes the keys of these providers, and stops doing so for all others. New sources are first read when `canFetch` has
   * resolved.
   */
  update(providers: ReadonlyMap<string, JwtProviderResource>, canFetch?: Promise<unknown>): void {
    for (const [name, { source, refresher }] of this.#followed) {
      const next = providers.get(name)?.keySource
      if (isSameJson(source, next)) continue
      refresher?.close()
      this.#followed.delete(name)
      if (next?.file !== source.file || next?.remote?.uri !== source.remote?.uri) this.#loaded.delete(name)
    }
    for (const [name, { keySource }] of providers) {
      if (keySource === undefined || this.#followed.has(name)) continue
      const followed: Followed = { source: keySource }
      this.#followed.set(name, followed)
      if (!this.#loaded.has(name)) this.#setKeys(name, notRead)
      followed.firstAttempt = this.#follow(name, followed, canFetch).catch((error: unknown) => {
        logInternalError(this.#options.logger, error, 'loading the keys of a jwt-provider', { provider: name })
      })
    }
  }

  /**
   * Resolves when each key source that a starting proxy waits for was tried once, or after `startWaitMs`. Undefined if there is no such
   * source.
   */
  firstAttempts(): Promise<void> | undefined {
    const attempts = [...this.#followed.values()].flatMap(each => (each.source.remote?.isAsync ? [] : (each.firstAttempt ?? [])))
    if (attempts.length === 0) return undefined
    return new Promise(resolve => {
      const timer = this.#options.clock.after(startWaitMs, resolve)
      void Promise.all(attempts).then(() => {
        timer.cancel()
        resolve()
      })
    })
  }

  close(): void {
    this.update(new Map())
  }

  async #follow(provider: string, followed: Followed, canFetch: Promise<unknown> | undefined): Promise<void> {
    const [{ KeyRefresher }, { readKeySet }] = await Promise.all([
      import('../../wire/jwt/key-refresher.ts'),
      import('./read-key-set.ts'),
      canFetch,
    ])
    if (this.#followed.get(provider) !== followed) return
    const { logger, clock, onChange, failures } = this.#options
    followed.refresher = new KeyRefresher({
      subject: 'a jwt-provider',
      read: readKeySet,
      failures,
      provider,
      source: followed.source,
      logger,
      clock,
      hasKeys: () => Boolean(this.#loaded.get(provider)?.keys.length),
      onKeys: keys => {
        this.#setKeys(provider, keys)
        onChange()
      },
    })
    await followed.refresher.firstAttempt
  }

  #setKeys(provider: string, keys: readonly Key[]): void {
    this.#loaded.set(provider, { keys, onUnknownKey: () => this.#followed.get(provider)?.refresher?.holdForRefresh() })
  }
}
