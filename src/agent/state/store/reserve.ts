/**
 * Keeps unused space at the end of data.mdb, so that an agent can start on a full disk: a start stores registrations and health. LMDB
 * ignores the bytes after its last page, and grows into them. While the reserve cannot be refilled, half of it is kept for the next start.
 */
import { closeSync, constants, openSync, statSync, writeFileSync } from 'node:fs'
import { isDiskFull } from '../../../lib/host/full-disk.ts'
import type { Environment } from './lmdb-environment.ts'

export const reserveLimits = {
  bytes: 1024 * 1024,
  /** Writes may use the whole reserve for this long after a start, while the proxies register. */
  startMs: 60_000,
}

export class Reserve {
  readonly #environment: Environment
  readonly #path: string
  readonly #pageBytes: number
  readonly #openedMs = performance.now()
  #isLow = false

  constructor(environment: Environment, path: string) {
    this.#environment = environment
    this.#path = path
    this.#pageBytes = (environment.root.getStats() as { pageSize: number }).pageSize
  }

  /** Call this before each commit. */
  allowsWrite(): boolean {
    if (this.#isLow) this.refill()
    return !this.#isLow || performance.now() - this.#openedMs < reserveLimits.startMs
  }

  /** Call this after each commit, before the next one begins. */
  refill(): void {
    this.#isLow = false
    try {
      const unused = this.#unusedBytes()
      if (unused >= reserveLimits.bytes / 2) return
      const file = openSync(this.#path, constants.O_WRONLY | constants.O_APPEND)
      try {
        writeFileSync(file, Buffer.alloc(reserveLimits.bytes - unused))
      } finally {
        closeSync(file)
      }
    } catch (error) {
      // The store's own writes report any other failure.
      this.#isLow = isDiskFull(error)
    }
  }

  #unusedBytes(): number {
    // `getStats` has this number too, but opens a read transaction.
    const { env } = this.#environment.root as unknown as { env: { info(): { lastPageNumber: number } } }
    return statSync(this.#path).size - (env.info().lastPageNumber + 1) * this.#pageBytes
  }
}
