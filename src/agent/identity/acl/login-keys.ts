/** The keys of an auth method that its identity provider publishes. They are refreshed in the background from the first login on, and kept during an outage. */
import type { Clock } from '../../../lib/clock.ts'
import { MeshError } from '../../../lib/errors.ts'
import type { Logger } from '../../../lib/log.ts'
import { remoteKeysOf } from '../../../mesh/config/key-source.ts'
import type { Token } from '../../../mesh/authorization/jwt.ts'
import { KeyRefresher, type KeyFailure } from '../../../wire/jwt/key-refresher.ts'
import { isSignedBy, type Key } from '../../../wire/jwt/jwt-verifier.ts'

export interface LoginContext {
  clock: Clock
  logger: Logger
  /** False once the auth method was changed or deleted. */
  isCurrent: () => boolean
  failures?: Set<KeyFailure>
}

interface LoginKeysOptions extends LoginContext {
  method: string
  uri: string
  read: (signal: AbortSignal) => Promise<string>
}

const refreshMs = 60_000
/**
 * Minimum interval between fetches that a JWT with an unknown key triggers. It is shorter than in proxies, because a login waits for the
 * fetch.
 */
const unknownKeyMs = 1000

export class LoginKeys {
  readonly #refresher: KeyRefresher
  #keys: readonly Key[] | undefined
  #failure: unknown

  constructor({ method, uri, read, isCurrent, failures, clock, logger }: LoginKeysOptions) {
    this.#refresher = new KeyRefresher({
      subject: 'an auth method',
      provider: method,
      source: { remote: remoteKeysOf({ uri, cacheDurationMs: refreshMs }) },
      unknownKeyMs,
      failures,
      clock,
      logger,
      isWanted: isCurrent,
      read: (_source, signal) =>
        read(signal).catch((error: unknown) => {
          throw (this.#failure = error)
        }),
      hasKeys: () => Boolean(this.#keys?.length),
      onKeys: keys => (this.#keys = keys),
    })
  }

  /**
   * Whether a published key has signed the token. Refetches the keys if none has (OpenID Connect Core 10.1.1). Throws until one fetch has
   * succeeded.
   */
  async haveSigned(token: Token): Promise<boolean> {
    const isSigned = () => this.#keys?.some(key => isSignedBy(token, key)) === true
    if (isSigned()) return true
    const isFirst = this.#keys === undefined && this.#failure === undefined
    await (isFirst ? this.#refresher.firstAttempt : this.#refresher.refreshed())
    if (this.#keys === undefined) throw this.#failure ?? new MeshError('unavailable', 'the auth method has changed; log in again')
    return isSigned()
  }

  close(): void {
    this.#refresher.close()
  }
}
