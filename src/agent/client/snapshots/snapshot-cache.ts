/**
 * Caches the last snapshot of each proxy of this host, in memory and in the data_dir, so that proxies can start while no server is
 * reachable. The file name depends on the token that the snapshot was built for, so another token finds nothing. A file is complete if it
 * ends with a `sync` line, and its mtime is the time at which a server last confirmed it.
 */
import { createHmac } from 'node:crypto'
import { readdir, readFile, rm, stat, utimes } from 'node:fs/promises'
import { join } from 'node:path'
import { LRUCache } from 'lru-cache'
import { verified, withChecksum } from '../../../lib/text/checked-json.ts'
import { messageOf } from '../../../lib/errors.ts'
import { KeyedMutex } from '../../../lib/keyed-mutex.ts'
import type { Logger } from '../../../lib/log.ts'
import { makeDirectory } from '../../lib/make-directory.ts'
import { replaceSecretFile, syncFileState } from '../../../lib/host/replace-file.ts'
import { nextSlice } from '../../../lib/time/slices.ts'
import { hasSameAccess } from '../../../mesh/snapshot/same-access.ts'
import { lengthOf, syncText, textReader, valuesOf, type SnapshotText } from './snapshot-lines.ts'

/** The proxy and the token that a snapshot was made for. */
export interface SnapshotOwner {
  node: string
  proxyId: string
  token: string
  /** The proxy runs on another host. */
  isRemote?: true
}

export function ownerKey({ node, proxyId, token, isRemote }: SnapshotOwner): string {
  return JSON.stringify([node.toLowerCase(), proxyId, token, ...(isRemote ? ['remote'] : [])])
}

export interface SnapshotCacheOptions {
  /** If undefined, snapshots are cached in memory only. */
  directory: string | undefined
  /** HMAC key that only this agent knows, so that a file name does not reveal the token. */
  secret: string
  logger: Logger
  limits?: Partial<typeof keptLimits>
}

export const keptLimits = { files: 1024, bytes: 1024 * 1024 * 1024, memoryLength: 64 * 1024 * 1024 }
const suffix = '.snapshot'
const chunkBytes = 64 * 1024

export class SnapshotCache {
  readonly #options: SnapshotCacheOptions
  readonly #limits: typeof keptLimits
  readonly #recent: LRUCache<string, SnapshotText>
  readonly #locks = new KeyedMutex()
  /** Paths whose last write failed. */
  readonly #unwritten = new Set<string>()
  /** The files that could be neither replaced nor deleted, with the error. */
  readonly #stale = new Map<string, string>()
  #isFailing = false

  constructor(options: SnapshotCacheOptions) {
    this.#options = options
    this.#limits = { ...keptLimits, ...options.limits }
    this.#recent = new LRUCache({ maxSize: this.#limits.memoryLength, sizeCalculation: ({ resources }) => lengthOf(resources) + 1 })
  }

  async read(owner: SnapshotOwner): Promise<SnapshotText | undefined> {
    const name = this.#nameOf(owner)
    return this.#recent.get(name) ?? (this.#options.directory === undefined ? undefined : this.#readFile(this.#pathOf(name)))
  }

  /** Caches a snapshot in memory only, until `write` is called. */
  remember(owner: SnapshotOwner, snapshot: SnapshotText): void {
    this.#recent.set(this.#nameOf(owner), snapshot)
  }

  /** Replaces the file as a whole, once the new one is on disk. Never fails: the snapshot stays in memory, and a file with other access is removed. */
  async write(owner: SnapshotOwner, snapshot: SnapshotText): Promise<void> {
    this.remember(owner, snapshot)
    const { directory } = this.#options
    if (directory === undefined) return
    const path = this.#pathOf(this.#nameOf(owner))
    await this.#attempt(path, async () => {
      const isNew = (await sizeOf(path)) === undefined
      try {
        makeDirectory(directory)
        const lines = [...snapshot.resources.values()].map(({ text }) => text)
        await replaceSecretFile(path, withChecksum(`${lines.join('\n')}\n${syncText(snapshot.revision)}`))
        await syncFileState(path)
      } catch (error) {
        this.#unwritten.add(path)
        this.#stale.set(path, messageOf(error))
        const stored = await this.#readFile(path)
        if (!stored || !hasSameAccess(valuesOf(stored), valuesOf(snapshot))) await rm(path, { force: true })
        await syncFileState(path)
        this.#stale.delete(path)
        throw error
      }
      this.#stale.delete(path)
      this.#unwritten.delete(path)
      await setTime(path, snapshot.confirmedAtMs)
      if (isNew) await this.#prune(directory)
    })
  }

  /** Records that a server has confirmed the cached snapshot, by updating the file's mtime. */
  async confirm(owner: SnapshotOwner, snapshot: SnapshotText): Promise<void> {
    this.remember(owner, snapshot)
    const { directory } = this.#options
    if (directory !== undefined) {
      const path = this.#pathOf(this.#nameOf(owner))
      await (this.#unwritten.has(path) ? this.write(owner, snapshot) : this.#attempt(path, () => setTime(path, snapshot.confirmedAtMs)))
    }
  }

  /** Says why the file may have older rules than the last `write`. Undefined if it is up to date or deleted. */
  problem(owner: SnapshotOwner): string | undefined {
    return this.#stale.size === 0 ? undefined : this.#stale.get(this.#pathOf(this.#nameOf(owner)))
  }

  /** Deletes a snapshot that its token may no longer read. */
  async remove(owner: SnapshotOwner): Promise<void> {
    const name = this.#nameOf(owner)
    this.#recent.delete(name)
    const path = this.#pathOf(name)
    this.#unwritten.delete(path)
    if (this.#options.directory !== undefined) await this.#attempt(path, () => rm(path, { force: true }))
  }

  #nameOf(owner: SnapshotOwner): string {
    return createHmac('sha256', this.#options.secret).update(ownerKey(owner)).digest('hex').slice(0, 40)
  }

  #pathOf(name: string): string {
    return join(this.#options.directory ?? '', name + suffix)
  }

  async #readFile(path: string): Promise<SnapshotText | undefined> {
    let read: SnapshotText | undefined
    try {
      const { mtimeMs } = await stat(path)
      const reader = textReader((resources, { revision }) => {
        read = { resources, revision, confirmedAtMs: mtimeMs }
      })
      const bytes = await readFile(path)
      if (!verified(bytes)) throw new Error('it does not match its checksum')
      // The checksum is an unfinished last line, which the reader ignores.
      for (let at = 0; at < bytes.length; at += chunkBytes) {
        if (at > 0) await nextSlice()
        reader.push(bytes.subarray(at, at + chunkBytes))
      }
      if (read === undefined) throw new Error('it is not complete')
      return read
    } catch (error) {
      if ((error as NodeJS.ErrnoException).code !== 'ENOENT')
        this.#options.logger.warn({ path, error: messageOf(error) }, 'cannot read a cached snapshot; its proxy needs a server to start')
      return undefined
    }
  }

  async #attempt(path: string, write: () => Promise<void>): Promise<void> {
    try {
      await this.#locks.run(path, write)
      this.#isFailing = false
    } catch (error) {
      // Log only the first of consecutive failures.
      if (!this.#isFailing)
        this.#options.logger.error(
          { path, error: messageOf(error) },
          'cannot persist snapshots; after a restart of this agent its proxies may need a server to start',
        )
      this.#isFailing = true
    }
  }

  /** Removes the least recently confirmed files above the limits. They belong to removed proxies or to previous tokens. */
  async #prune(directory: string): Promise<void> {
    const names = (await readdir(directory)).filter(name => name.endsWith(suffix))
    const found = await Promise.all(
      names.map(async name => {
        const path = join(directory, name)
        const { size, mtimeMs } = await stat(path).catch(() => ({ size: 0, mtimeMs: 0 }))
        return { path, size, mtimeMs }
      }),
    )
    found.sort((a, b) => b.mtimeMs - a.mtimeMs)
    let bytes = 0
    for (const [i, { path, size }] of found.entries()) {
      bytes += size
      if (i >= this.#limits.files || bytes > this.#limits.bytes) await rm(path, { force: true })
    }
  }
}

async function sizeOf(path: string): Promise<number | undefined> {
  return stat(path).then(
    ({ size }) => size,
    () => undefined,
  )
}

async function setTime(path: string, atMs: number): Promise<void> {
  await utimes(path, atMs / 1000, atMs / 1000)
}
