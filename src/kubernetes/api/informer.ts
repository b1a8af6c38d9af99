/**
 * An informer keeps a local cache (a mirror) of a Kubernetes collection by list and watch. Only a watch event or a complete list changes the
 * cache, so a failure never looks like a deletion.
 */
import { setTimeout as delay } from 'node:timers/promises'
import { Backoff } from '../../lib/time/backoff.ts'
import { messageOf } from '../../lib/errors.ts'
import { LineReader } from '../../lib/text/line-reader.ts'
import type { Logger } from '../../lib/log.ts'
import { ApiError, hasStatus, maxResponseBytes, retryAfterMsOf, type KubeClient } from './client.ts'
import { keyOf, type KubeObject } from './objects.ts'

/** The API server ends a watch after this time. A watch that lasts much longer has lost its connection. */
const watchSeconds = 45

type Listener<T> = (current: T | undefined, former: T | undefined) => void

interface Page<T> {
  metadata: { resourceVersion: string; continue?: string }
  items: T[]
}

export interface Collection<Raw, T> {
  path: string
  query?: Record<string, string>
  /** Converts an object to the value to cache. Return undefined to ignore the object. */
  project: (object: Raw) => T | undefined
}

export interface Mirror<T> {
  /** The cached objects, keyed by `NAMESPACE/NAME`, or by the name alone if they have no namespace. */
  readonly items: ReadonlyMap<string, T>
  /** True while the collection has been listed completely and is being watched. */
  readonly isCurrent: boolean
  onChange(listener: Listener<T>): { close(): void }
}

export class Informer<Raw extends KubeObject, T = Raw> implements Mirror<T> {
  readonly items = new Map<string, T>()
  isCurrent = false
  readonly #client: KubeClient
  readonly #collection: Collection<Raw, T>
  readonly #listeners = new Set<Listener<T>>()
  /** The resourceVersion at which the next watch starts; undefined if a list is needed first. */
  #version: string | undefined

  constructor(client: KubeClient, collection: Collection<Raw, T>, logger: Logger) {
    this.#client = client
    this.#collection = collection
    void this.#run(logger)
  }

  onChange(listener: Listener<T>): { close(): void } {
    this.#listeners.add(listener)
    return { close: () => void this.#listeners.delete(listener) }
  }

  async #run(logger: Logger): Promise<void> {
    const { signal } = this.#client
    const backoff = new Backoff({ firstMs: 100, maxMs: 3000, jitter: 0.5 })
    let logged = ''
    while (!signal.aborted) {
      const startedMs = performance.now()
      let retryAfterMs = 0
      try {
        if (this.#version === undefined || (!this.isCurrent && (await this.#wasRestored()))) await this.#list()
        await this.#watch()
        logged = ''
      } catch (error) {
        this.isCurrent = false
        retryAfterMs = retryAfterMsOf(error)
        if (!mayResume(error)) this.#version = undefined
        const problem = hasStatus(error, 410) ? 'the watch has expired' : messageOf(error)
        if (problem !== logged && !signal.aborted)
          logger.warn({ path: this.#collection.path, problem }, 'a Kubernetes watch failed; retrying')
        logged = problem
      }
      const wasLong = performance.now() - startedMs > 5000
      if (wasLong) backoff.reset()
      await delay(Math.max(retryAfterMs, wasLong ? 0 : backoff.nextMs()), undefined, { ref: false })
    }
  }

  /**
   * Returns true if the API server was restored from a backup, so that its resourceVersion is lower than the cached one. Such a server
   * would accept a watch from the higher version, and send no events.
   */
  async #wasRestored(): Promise<boolean> {
    const { metadata } = await this.#client.send<Page<Raw>>('GET', this.#url({ limit: '1' }))
    return !(Number(metadata.resourceVersion) >= Number(this.#version))
  }

  async #list(): Promise<void> {
    const listed = new Map<string, T | undefined>()
    let page: Page<Raw> | undefined
    do {
      page = await this.#client.send<Page<Raw>>('GET', this.#url({ limit: '250', continue: page?.metadata.continue ?? '' }))
      for (const each of page.items) listed.set(keyOf(each), this.#project(each))
    } while (page.metadata.continue)
    this.#version = page.metadata.resourceVersion
    for (const key of new Set([...listed.keys(), ...this.items.keys()])) this.#set(key, listed.get(key))
  }

  async #watch(): Promise<void> {
    const query = { watch: 'true', allowWatchBookmarks: 'true', resourceVersion: this.#version!, timeoutSeconds: String(watchSeconds) }
    const response = await this.#client.open('GET', this.#url(query), { watchMs: (watchSeconds + 15) * 1000 })
    this.isCurrent = true
    const lines = new LineReader(maxResponseBytes, line => {
      const { type, object } = JSON.parse(line) as { type: string; object: Raw & { code: number; message: string } }
      if (type === 'ERROR') throw new ApiError(object.code, object.message)
      this.#version = object.metadata.resourceVersion
      if (type !== 'BOOKMARK') this.#set(keyOf(object), type === 'DELETED' ? undefined : this.#project(object))
    })
    for await (const chunk of response) lines.push(chunk as Buffer)
  }

  #project(object: Raw): T | undefined {
    delete object.metadata.managedFields
    return this.#collection.project(object)
  }

  #set(key: string, current: T | undefined): void {
    const former = this.items.get(key)
    if (current === undefined) this.items.delete(key)
    else this.items.set(key, current)
    if (current !== former) for (const listener of this.#listeners) listener(current, former)
  }

  #url(query: Record<string, string>): string {
    return `${this.#collection.path}?${new URLSearchParams({ ...this.#collection.query, ...query }).toString()}`
  }
}

/**
 * True if the watch can resume without a new list: the connection was lost, or the API server is busy or restarting and a list would add
 * load.
 */
function mayResume(error: unknown): boolean {
  return error instanceof ApiError ? [0, 429, 502, 503].includes(error.status) : (error as NodeJS.ErrnoException).code === 'ECONNRESET'
}
