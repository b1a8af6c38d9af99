/** Joins what the tabs of a browser show into one feed for each token and partition, because a browser opens only six connections to a host. */
import { Feed, scopeKey, type FeedNews, type Scope } from './feed.ts'

/** A tab repeats its message at this interval. Browsers slow the timers of hidden tabs to one a minute. */
export const renewMs = 30_000
/** A tab that has crashed or is frozen is forgotten after this time. */
const leaseMs = 150_000

export interface TabMessage {
  scope: Scope
  /** All views that the tab shows. */
  keys: string[]
  /** The user has just written something. */
  atOnce: boolean
}

export type HubMessage = FeedNews & { scope: Scope }

export class Hub {
  readonly #tabs = new Map<MessagePort, TabMessage & { lease: ReturnType<typeof setTimeout> }>()
  /** By `scopeKey`. */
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
