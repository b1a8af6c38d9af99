/**
 * A feed keeps the views (the named data sets that pages show) of one token and partition up to date with a single blocking query. It runs
 * in the shared worker, or in the tab if the browser has no shared worker.
 */
import { maxViews, viewsPath, type Row, type ViewError, type ViewsAnswer, type ViewUpdate } from '../../wire/views/ui-views.ts'

/** The wait time of the blocking query stays below 60 s, a common timeout of reverse proxies. */
const waitSeconds = 20
const timeoutMs = (waitSeconds + 10) * 1000
const retryMs = { first: 500, most: 4000 } as const
/** The agent accepts at most 64 KiB of request line and headers. */
const maxQueryLength = 48_000
const tooMany: ViewError = { status: 429, text: 'The tabs of this browser show too much for one request. Close some of them, and reload.' }

/** The ACL token and the admin partition that a request is made with. Either may be empty. */
export interface Scope {
  token: string
  partition: string
}

export const scopeKey = ({ token, partition }: Scope) => JSON.stringify([token, partition])

export function scopeHeaders({ token, partition }: Scope): Record<string, string> {
  // The partition comes from the page's URL, so it is encoded: `fetch` throws for characters that are invalid in a header.
  return { ...(token && { 'X-Consul-Token': token }), ...(partition && { 'X-Consul-Partition': encodeURIComponent(partition) }) }
}

/** The state of a view. Neither field is set while the view is loading. */
export interface Loaded<Value = unknown> {
  value?: Value
  error?: ViewError
}

export function applyUpdate(before: Loaded | undefined, update: ViewUpdate): Loaded {
  if ('error' in update) return { error: update.error }
  if ('value' in update) return { value: update.value }
  const rows = new Map(((before?.value ?? []) as Row[]).map(row => [row.id, row]))
  for (const id of update.removed) rows.delete(id)
  for (const row of update.put) rows.set(row.id, row)
  return { value: [...rows.values()] }
}

/** Detects the error page or login page of a reverse proxy. The API itself never responds with HTML. */
export function foreignAnswer({ headers, status, url }: Response): ViewError | undefined {
  if (!headers.get('Content-Type')?.startsWith('text/html')) return undefined
  const text = `A reverse proxy answered ${new URL(url).pathname} with a page of its own (status ${status}). Check that it passes that path on, and that the agent runs.`
  return { status, text }
}

export interface FeedNews {
  views: Record<string, ViewUpdate>
  /** The error of the last request, if it failed. Its status is 0 if no response arrived. */
  failure: ViewError | undefined
}

export class Feed {
  readonly #agentUrl: string
  readonly #scope: Scope
  readonly #tell: (news: FeedNews) => void
  readonly #views = new Map<string, Loaded & { version: string }>()
  #failure: ViewError | undefined
  #running: AbortController | undefined

  constructor(agentUrl: string, scope: Scope, tell: (news: FeedNews) => void) {
    this.#agentUrl = agentUrl
    this.#scope = scope
    this.#tell = tell
  }

  /** Returns the cached state of these views, for a tab that starts to show them. */
  known(keys: readonly string[]): FeedNews {
    const views: FeedNews['views'] = {}
    for (const key of keys) {
      const { version, value, error } = this.#views.get(key) ?? {}
      if (version) views[key] = error ? { version, error } : { version, value }
    }
    return { views, failure: this.#failure }
  }

  /** Sets the views to keep up to date; an empty set stops the feed. `atOnce` skips the current pause and queries immediately. */
  follow(keys: ReadonlySet<string>, atOnce: boolean): void {
    const added = [...keys].filter(key => !this.#views.has(key))
    const dropped = [...this.#views.keys()].filter(key => !keys.has(key))
    if (added.length + dropped.length === 0 && !atOnce) return
    for (const key of added) this.#views.set(key, { version: '' })
    for (const key of dropped) this.#views.delete(key)
    this.#running?.abort()
    this.#running = new AbortController()
    if (keys.size > 0) void this.#run(this.#running.signal)
  }

  async #run(signal: AbortSignal): Promise<void> {
    for (let failures = 0; !signal.aborted;) {
      const answer = await this.#ask(signal)
      if (signal.aborted) return
      this.#failure = 'status' in answer ? answer : undefined
      const views = 'status' in answer ? this.#afterFailure(answer) : answer.views
      for (const [key, update] of Object.entries(views)) {
        this.#views.set(key, { ...applyUpdate(this.#views.get(key), update), version: update.version })
      }
      this.#tell({ views, failure: this.#failure })
      failures = this.#failure ? failures + 1 : 0
      // Skip the pause while some views are still loading.
      if (!this.#failure && [...this.#views.values()].some(each => each.version === '') && Object.keys(views).length > 0) continue
      const pauseMs = 'status' in answer ? Math.min(retryMs.most, retryMs.first * failures) : answer.pauseMs
      await new Promise(resolve => setTimeout(resolve, pauseMs))
    }
  }

  /** Drops all data if the token was refused. After other failures the data stays, and the page marks it as outdated. */
  #afterFailure(error: ViewError): FeedNews['views'] {
    return error.status === 403 ? Object.fromEntries([...this.#views.keys()].map(key => [key, { version: 'refused', error }])) : {}
  }

  async #ask(signal: AbortSignal): Promise<ViewsAnswer | ViewError> {
    // After a failure, do not block, so that the response shows at once that the agent is back.
    let query = `wait=${this.#failure ? '1ms' : `${waitSeconds}s`}`
    const left: FeedNews['views'] = {}
    for (const [i, [key, { version }]] of [...this.#views].entries()) {
      const part = `&view=${encodeURIComponent(`${version}:${key}`)}`
      if (i < maxViews && query.length + part.length <= maxQueryLength) query += part
      else if (version !== 'left') left[key] = { version: 'left', error: tooMany }
    }
    if (Object.keys(left).length > 0) return { views: left, pauseMs: 0 }
    try {
      const response = await fetch(`${this.#agentUrl}${viewsPath}?${query}`, {
        headers: scopeHeaders(this.#scope),
        cache: 'no-store',
        signal: AbortSignal.any([signal, AbortSignal.timeout(timeoutMs)]),
      })
      const text = await response.text()
      return foreignAnswer(response) ?? (response.ok ? (JSON.parse(text) as ViewsAnswer) : { status: response.status, text })
    } catch {
      return { status: 0, text: 'The agent does not answer.' }
    }
  }
}
