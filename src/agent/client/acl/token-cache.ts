/**
 * Keeps in a file what the tokens of this host's requests may do, so that its services can register again after a reboot while no server answers. The file has
 * a keyed digest of each secret. What was read at the start is dropped with the first answer of a server, which may have revoked it.
 */
import { createHmac } from 'node:crypto'
import { readFileSync, rmSync } from 'node:fs'
import { dirname } from 'node:path'
import * as z from 'zod'
import { verifiedText, withChecksum } from '../../../lib/text/checked-json.ts'
import { messageOf } from '../../../lib/errors.ts'
import type { Logger } from '../../../lib/log.ts'
import { makeDirectory } from '../../lib/make-directory.ts'
import { replaceSecretFile } from '../../../lib/host/replace-file.ts'
import { TokenRules } from '../../../wire/token-rules.ts'

export interface CachedToken {
  rules: TokenRules
  /** When a server last said so, by the wall clock. */
  confirmedAtMs: number
}

const File = z.array(z.tuple([z.string(), z.object({ rules: TokenRules, confirmedAtMs: z.number() })]))

export class TokenCache {
  readonly #path: string
  readonly #key: string
  readonly #logger: Logger
  readonly #read: Map<string, CachedToken>
  /** The text that waits for the write before it. */
  #next: string | undefined
  #written = Promise.resolve()

  /** `key` is known to this agent alone. */
  constructor(path: string, key: string, logger: Logger) {
    this.#path = path
    this.#key = key
    this.#logger = logger
    this.#read = new Map(read(path, logger))
  }

  get(secret: string): CachedToken | undefined {
    return this.#read.get(this.#digestOf(secret))
  }

  /** Replaces all, by secret. */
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
      if (text === '[]') return rmSync(path, { force: true })
      makeDirectory(dirname(path))
      await replaceSecretFile(path, withChecksum(text)).catch((error: unknown) => {
        // The former file may have a token that is revoked by now.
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

/** Without the file, or with a damaged one, tokens need a server. */
function read(path: string, logger: Logger): z.infer<typeof File> {
  try {
    return File.parse(JSON.parse(verifiedText(readFileSync(path))))
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code !== 'ENOENT')
      logger.warn({ path }, 'cannot read the cached token permissions; tokens need a server')
    return []
  }
}
