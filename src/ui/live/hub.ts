/**
 * The hub merges the views of all browser tabs into one blocking query (a feed) for each token and partition, because a browser opens only
 * six connections to a host.
 */
import { Feed, scopeKey, type FeedNews, type Scope } from './feed.ts'

/** A tab renews its subscription at this interval. Browsers slow the timers of hidden tabs to once a minute. */
export const renewMs = 30_000
/** The subscription of a tab that has crashed or is frozen expires after this time. */
const leaseMs = 150_000

export interface TabMessage {
  scope: Scope
  /** All views that the tab shows. */
  keys: string[]
  /** True if the feed should query immediately, for example because the user has just saved a change. */
  atOnce: boolean
}

export type HubMessage = FeedNews & { scope: Scope }

export class Hub {
  readonly #tabs = new Map<MessagePort, TabMessage & { lease: ReturnType<typeof setTimeout> }>()
  /** The running feeds, keyed by `scopeKey`. */
  readonly #feeds = new Map<string, Feed>()
  readonly #agentUrl: string

  constructor(agentUrl: string) {
    this.#agentUrl = agentUrl
  }

  connect(port: MessagePort): void {
    port.addEventListener('message', event => this.#receive(port, event.data as TabMessage))
    port.start()
  }

  #receive(port: MessagePort, message: TabMessage): void {
    const { scope, keys, atOnce } = message
    const id = scopeKey(scope)
    const before = this.#tabs.get(port)
    clearTimeout(before?.lease)
    if (keys.length === 0) this.#tabs.delete(port)
    else this.#tabs.set(port, { ...message, lease: setTimeout(() => this.#receive(port, { scope, keys: [], atOnce: false }), leaseMs) })
    if (!this.#feeds.has(id)) this.#feeds.set(id, new Feed(this.#agentUrl, scope, news => this.#tell(scope, news)))
    const added = keys.filter(key => !before || scopeKey(before.scope) !== id || !before.keys.includes(key))
    if (added.length > 0) send(port, { ...this.#feeds.get(id)!.known(added), scope })
    for (const [each, feed] of this.#feeds) {
      const wanted = new Set([...this.#tabs.values()].flatMap(tab => (scopeKey(tab.scope) === each ? tab.keys : [])))
      feed.follow(wanted, atOnce)
      if (wanted.size === 0) this.#feeds.delete(each)
    }
  }

  #tell(scope: Scope, { views, failure }: FeedNews): void {
    for (const [port, tab] of this.#tabs) {
      if (scopeKey(tab.scope) !== scopeKey(scope)) continue
      send(port, { scope, failure, views: Object.fromEntries(Object.entries(views).filter(([key]) => tab.keys.includes(key))) })
    }
  }
}

export function send(port: MessagePort, message: TabMessage | HubMessage): void {
  port.postMessage(message, [])
}
