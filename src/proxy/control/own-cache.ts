/**
 * The default cache for a proxy's certificate and key, in the cache directory of its user. It is used only if no cache directory is
 * configured, and only on the hosts of client agents, where a proxy that restarts may find no server to sign another certificate.
 */
import { createHash } from 'node:crypto'
import { existsSync } from 'node:fs'
import { isAbsolute, join } from 'node:path'
import { messageOf } from '../../lib/errors.ts'
import type { Logger } from '../../lib/log.ts'
import type { ProxyIdentity } from '../identity/tls.ts'
import { ProxyCache } from './cache.ts'

export interface OwnCacheOptions {
  proxyId: string
  /**
   * Returns the address of the agent, which selects the cache directory: proxies of several agents may have the same id and the same user.
   * It is a function because the address changes when an agent with `secure = true` starts after its proxy.
   */
  agent: () => string
  logger: Logger
  env?: Readonly<Record<string, string | undefined>>
}

export class OwnCache {
  readonly #options: OwnCacheOptions
  #hasFailed = false

  constructor(options: OwnCacheOptions) {
    this.#options = options
  }

  /** Undefined if the user has no home directory. */
  get directory(): string | undefined {
    const { agent, env = process.env } = this.#options
    return ownCacheDirectory(agent(), env)
  }

  /** Loads the cached certificate, without creating the directory. */
  loadLeaf(): ProxyIdentity | undefined {
    if (this.directory === undefined || !existsSync(this.directory)) return undefined
    return this.#open()?.loadLeaf()
  }

  saveLeaf(identity: ProxyIdentity): void {
    this.#open()?.saveLeaf(identity)
  }

  delete(): void {
    if (this.directory !== undefined && existsSync(this.directory)) this.#open()?.delete()
  }

  #open(): ProxyCache | undefined {
    if (this.#hasFailed) return undefined
    const { proxyId, logger } = this.#options
    try {
      if (this.directory === undefined) throw new Error('this user has no home directory')
      return new ProxyCache(this.directory, proxyId, logger)
    } catch (error) {
      this.#hasFailed = true
      logger.warn(
        { error: messageOf(error) },
        'cannot persist the certificate of this proxy: it cannot restart while no server answers; set --cache-dir to a directory of its user',
      )
      return undefined
    }
  }
}

/** Returns the directory of this user's proxies of the agent at a URL. */
export function ownCacheDirectory(agent: string, env: Readonly<Record<string, string | undefined>>): string | undefined {
  const base = baseDirectory(env)
  return base && join(base, `proxies-${createHash('sha256').update(agent).digest('hex').slice(0, 12)}`)
}

/** Returns the user's cache directory. systemd sets CACHE_DIRECTORY for a unit with `CacheDirectory=`. */
function baseDirectory(env: Readonly<Record<string, string | undefined>>): string | undefined {
  const given = env['CACHE_DIRECTORY']?.split(':')[0]
  if (given && isAbsolute(given)) return given
  const { XDG_CACHE_HOME: cache, HOME: home } = env
  if (cache && isAbsolute(cache)) return join(cache, 'isthmus')
  return home && isAbsolute(home) ? join(home, '.cache', 'isthmus') : undefined
}
