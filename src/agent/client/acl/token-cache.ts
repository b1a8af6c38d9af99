/**
 * Caches token permissions in a file, so that this host's services can register again after a reboot while no server is reachable. The file
 * holds an HMAC of each secret, not the secret. The entries loaded at startup are dropped with the first response of a server, because
 * their tokens may have been revoked.
 */
import { createHmac } from 'node:crypto'
import { existsSync, readFileSync, rmSync, statSync } from 'node:fs'
import { dirname } from 'node:path'
import * as z from 'zod'
import { checksumLength, verifiedText, withChecksum } from '../../../lib/text/checked-json.ts'
import { messageOf } from '../../../lib/errors.ts'
import type { Logger } from '../../../lib/log.ts'
import { makeDirectory } from '../../lib/make-directory.ts'
import { isDiskFull } from '../../../lib/host/full-disk.ts'
import { overwriteFile, replaceSecretFile } from '../../../lib/host/replace-file.ts'
import { TokenRules } from '../../../wire/cluster/token-rules.ts'

export interface CachedToken {
  rules: TokenRules
  /** When a server last confirmed the rules, by the wall clock. */
  confirmedAtMs: number
}

const File = z.array(z.tuple([z.string(), z.object({ rules: TokenRules, confirmedAtMs: z.number() })]))

export class TokenCache {
  readonly #path: string
  readonly #key: string
  readonly #logger: Logger
  readonly #read: Map<string, CachedToken>
  /** File content to write once the write in progress has finished. */
  #next: string | undefined
  #written = Promise.resolve()

  /** `key` is the HMAC key. Only this agent may know it. */
  constructor(path: string, key: string, logger: Logger) {
    this.#path = path
    this.#key = key
    this.#logger = logger
    this.#read = new Map(read(path, logger))
  }

  get(secret: string): CachedToken | undefined {
    return this.#read.get(this.#digestOf(secret))
  }

  /** Replaces the whole file with these pairs of secret and token. */
  save(tokens: readonly (readonly [string, CachedToken])[]): void {
    this.#read.clear()
    if (this.#next === undefined) this.#written = this.#written.then(() => this.#write())
    this.#next = JSON.stringify(tokens.map(([secret, token]) => [this.#digestOf(secret), token]))
  }

  close(): Promise<void> {
    return this.#written
  }

  async #write(): Promise<void> {
    const [path, text] = [this.#path, this.#next!]
    this.#next = undefined
    try {
      if (text === '[]' && !existsSync(path)) return
      makeDirectory(dirname(path))
      await store(path, text).catch((error: unknown) => {
        // The old file may contain a token that has since been revoked.
        rmSync(path, { force: true })
        throw error
      })
    } catch (error) {
      this.#logger.warn(
        { path, error: messageOf(error) },
        'cannot persist token permissions; after a restart this agent needs a server for them',
      )
    }
  }

  #digestOf(secret: string): string {
    return createHmac('sha256', this.#key).update(secret).digest('hex')
  }
}

/** On a full disk, writes in place, and pads the text so that the file keeps its blocks. The checksum reveals an incomplete write. */
async function store(path: string, text: string): Promise<void> {
  try {
    await replaceSecretFile(path, withChecksum(text))
  } catch (error) {
    if (!isDiskFull(error) || !existsSync(path)) throw error
    const padding = Math.max(0, statSync(path).size - checksumLength - Buffer.byteLength(text))
    overwriteFile(path, withChecksum(text + ' '.repeat(padding)))
  }
}

/** Returns no tokens if the file is missing or damaged. They must then be resolved by a server. */
function read(path: string, logger: Logger): z.infer<typeof File> {
  try {
    return File.parse(JSON.parse(verifiedText(readFileSync(path))))
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code !== 'ENOENT')
      logger.warn({ path }, 'cannot read the cached token permissions; tokens need a server')
    return []
  }
}
