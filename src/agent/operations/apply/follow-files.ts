/** Applies the file or directory of `isthmus up --apply` whenever it changes and after a restore, and retries what has failed. */
import { isSameJson } from '../../../lib/collections/same-json.ts'
import { messageOf } from '../../../lib/errors.ts'
import type { Logger } from '../../../lib/log.ts'
import { type ListedFile, historyPath } from '../../../wire/sharing/apply.ts'
import type { PeriodicTask } from '../../lib/periodic-task.ts'
import { pollFiles } from '../../lib/poll-files.ts'
import { applyFiles } from './apply-files.ts'
import type { OwnApi } from './own-api.ts'
import { readListing, skippedAt, versionOf } from './read-files.ts'

const pollMs = 1000
/** The search for skipped files and the request to the servers cost more than a poll, and no withdrawal depends on them. */
const pollsPerSearch = 5
const retryMs = { first: 2000, longest: 30_000 }

export interface FollowerOptions {
  api: OwnApi
  node: string
  /** Returns the path to follow at the moment, if any. */
  path: () => string | undefined
  logger: Logger
}

export class FileFollower {
  readonly #options: FollowerOptions
  readonly #polling: PeriodicTask
  /** The content of the files whose items were all applied. */
  #applied = new Map<string, ListedFile>()
  /** The files that the items referred to at the last reading. A change of this set changes the version too, so no write is missed. */
  #referenced = new Set<string>()
  #skipped: string[] = []
  /** Changes after a restore, and when another host withdraws an item. */
  #clusterVersion = 0
  #isSearching = false
  #last = { version: '', problems: '', waitMs: 0, retryAtMs: Infinity }
  #run: { stop: AbortController; done: Promise<void> } | undefined

  constructor(options: FollowerOptions) {
    this.#options = options
    this.#polling = this.#poll()
  }

  /** Resolves once a step in progress has ended. */
  async close(): Promise<void> {
    await this.#polling.close()
    await this.#stopRun()
  }

  #poll(): PeriodicTask {
    let path: string | undefined
    let polls = 0
    const readVersion = async () => {
      path = this.#options.path()
      if (path === undefined) return this.#stopRun().then(() => '')
      if (++polls % pollsPerSearch === 0) this.#search(path)
      return versionOf(path, this.#referenced)
    }
    const onSettled = async (version: string) => {
      if (path === undefined || (version === this.#last.version && performance.now() < this.#last.retryAtMs)) return
      // A withdrawal must not wait for the end of a long run.
      await this.#stopRun()
      const waitMs = version === this.#last.version ? Math.min(this.#last.waitMs * 1.5, retryMs.longest) : retryMs.first
      this.#last = { ...this.#last, version, waitMs, retryAtMs: Infinity }
      const stop = new AbortController()
      this.#run = { stop, done: this.#apply(path, version, stop.signal) }
    }
    const failure = { level: 'debug', message: 'cannot read the settings of this host; retrying' } as const
    return pollFiles({ everyMs: pollMs, failure, logger: this.#options.logger }, readVersion, onSettled)
  }

  /** Makes the next poll apply the files if something besides them has changed. It holds up no poll, and interrupts no run. */
  #search(path: string): void {
    if (this.#run || this.#isSearching) return
    this.#isSearching = true
    void Promise.all([skippedAt(path), this.#readClusterVersion()]).then(([skipped, version]) => {
      this.#isSearching = false
      if (!this.#run && (version !== this.#clusterVersion || !isSameJson(skipped, this.#skipped))) this.#last.retryAtMs = 0
    })
  }

  /** Returns the last known version during a restore, and if the servers do not answer. */
  async #readClusterVersion(): Promise<number> {
    return (await this.#options.api('GET', historyPath).catch(() => 0)) || this.#clusterVersion
  }

  async #stopRun(): Promise<void> {
    this.#run?.stop.abort()
    await this.#run?.done
  }

  /** Never rejects. */
  async #apply(path: string, version: string, signal: AbortSignal): Promise<void> {
    const problems = (await this.#applyOnce(path, version, signal).catch((error: unknown) => [messageOf(error)])).slice(0, 20).join(' ')
    if (problems && problems !== this.#last.problems)
      this.#options.logger.warn({ path, problems }, 'the file is not applied completely; retrying')
    this.#last = { ...this.#last, problems, retryAtMs: problems || signal.aborted ? performance.now() + this.#last.waitMs : Infinity }
    this.#run = undefined
  }

  /** Returns the problems that a retry may solve. */
  async #applyOnce(path: string, version: string, signal: AbortSignal): Promise<string[]> {
    const { api, node, logger } = this.#options
    this.#clusterVersion = await this.#readClusterVersion()
    const referenced = new Set<string>()
    const listing = await readListing(path, referenced)
    if ((await versionOf(path, this.#referenced)) !== version) return [`${path} has changed while it was read.`]
    this.#referenced = referenced
    for (const each of listing.skipped)
      if (!this.#skipped.includes(each)) logger.warn({ path: each }, 'this is not read, so its items are not applied, or are withdrawn')
    this.#skipped = listing.skipped
    const unchanged = new Set(listing.files.flatMap(file => (isSameJson(file, this.#applied.get(file.path)) ? file.path : [])))
    const { Diff, Warnings, Failures, Waiting, unfinishedFiles } = await applyFiles(api, listing, {
      node,
      signal,
      unchanged,
      isFollowed: true,
    })
    // A directory that was missing for a moment has not changed.
    if (listing.error === undefined)
      this.#applied = new Map(listing.files.filter(file => !unfinishedFiles.has(file.path)).map(file => [file.path, file]))
    if (Diff.length > 0) logger.warn({ path, changes: Diff, warnings: Warnings }, 'the file has changed what is open')
    return [...Failures, ...Waiting]
  }
}
