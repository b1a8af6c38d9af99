/**
 * Saves the DNS name cache in a file, so that an agent that restarts while no server is reachable still resolves the names that its host
 * uses. The cache holds only what the default token may read, so the file is ignored if that token has changed, or if the
 * agent no longer uses loopback DNS.
 */
import { createHmac } from 'node:crypto'
import { readFileSync, statSync, utimesSync } from 'node:fs'
import { dirname } from 'node:path'
import * as z from 'zod'
import { verifiedText, withChecksum } from '../../../lib/text/checked-json.ts'
import type { Clock } from '../../../lib/clock.ts'
import { messageOf } from '../../../lib/errors.ts'
import type { Logger } from '../../../lib/log.ts'
import { makeDirectory } from '../../lib/make-directory.ts'
import { replaceSecretFile } from '../../../lib/host/replace-file.ts'
import { parseNameAnswer, parseNameKey } from '../../../wire/dns/remote-names.ts'
import { PeriodicTask } from '../../lib/periodic-task.ts'
import type { NameUpdates } from './updates.ts'

export interface NameDiskCacheOptions {
  updates: Pick<NameUpdates, 'cache' | 'ageMs' | 'restored'>
  path: string
  /** HMAC key that only this agent knows, so that the file does not reveal the token. */
  secret: string
  defaultToken: () => string
  usesLoopbackDns?: boolean
  clock: Clock
  logger: Logger
}

const File = z.object({
  token: z.string(),
  usesLoopbackDns: z.boolean().optional(),
  names: z.array(z.tuple([z.string(), z.string(), z.unknown()])),
})
const writeEveryMs = 15_000

export class NameDiskCache {
  readonly #options: NameDiskCacheOptions
  #written: number
  readonly #task: PeriodicTask

  /** Loads the file into the name cache. */
  constructor(options: NameDiskCacheOptions) {
    this.#options = options
    this.#load()
    this.#written = options.updates.cache.revision
    this.#task = new PeriodicTask({ everyMs: writeEveryMs, clock: options.clock, logger: options.logger }, () => this.#write())
  }

  async close(): Promise<void> {
    await this.#task.close()
    await this.#write()
  }

  #load(): void {
    const { updates, path, clock, logger } = this.#options
    const { cache } = updates
    try {
      const { token, usesLoopbackDns, names } = File.parse(JSON.parse(verifiedText(readFileSync(path))))
      if (token !== this.#tokenDigest() || (usesLoopbackDns && !this.#options.usesLoopbackDns)) return
      for (const [key, version, answer] of names) {
        const subject = parseNameKey(key)
        if (!subject) continue
        const value = parseNameAnswer(subject.kind, answer)
        cache.set(key, { value, version, length: JSON.stringify(answer).length, session: 'kept', revision: 0 })
      }
      updates.restored(Math.max(0, clock.nowMs() - statSync(path).mtimeMs))
    } catch (error) {
      if ((error as NodeJS.ErrnoException).code !== 'ENOENT')
        logger.warn({ path, error: messageOf(error) }, 'cannot read the cached names; DNS needs a server for them')
    }
  }

  async #write(): Promise<void> {
    const { updates, path, usesLoopbackDns, logger } = this.#options
    const { cache } = updates
    if (cache.revision === this.#written) return this.#confirm()
    this.#written = cache.revision
    // Read the least recently used names first, so that these reads, and a later load, preserve the LRU order.
    const names = cache
      .keys()
      .reverse()
      .flatMap(key => {
        const known = cache.get(key)
        return known ? [[key, known.version, known.value]] : []
      })
    try {
      makeDirectory(dirname(path))
      await replaceSecretFile(path, withChecksum(JSON.stringify({ token: this.#tokenDigest(), usesLoopbackDns, names })))
      this.#confirm()
    } catch (error) {
      logger.warn({ path, error: messageOf(error) }, 'cannot persist cached names; after a restart DNS needs a server for them')
    }
  }

  /** Sets the file's mtime to the time at which a server last confirmed the names. */
  #confirm(): void {
    const { updates, path, clock } = this.#options
    const atS = (clock.nowMs() - updates.ageMs) / 1000
    try {
      utimesSync(path, atS, atS)
    } catch {
      // Ignore the error: either the file does not exist yet, or it will only seem older than it is.
    }
  }

  #tokenDigest(): string {
    const { secret, defaultToken } = this.#options
    return createHmac('sha256', secret).update(defaultToken()).digest('hex')
  }
}
