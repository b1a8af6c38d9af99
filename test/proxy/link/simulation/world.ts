/**
 * Simulated time for unmodified proxies. While a world runs, it replaces the process's clocks, timers and random numbers. Every event
 * belongs to a host, and all work that it causes ends before the next event, so a run depends only on its seed.
 */
import { syncBuiltinESMExports } from 'node:module'
import timerPromises from 'node:timers/promises'
import { seeded } from '../../../support/seeded.ts'

export class Host {
  readonly name: string
  readonly site: 'east' | 'west'
  /** The host runs no event before this time, like a process in a long garbage collection. */
  pausedUntilMs = 0

  constructor(name: string, site: Host['site']) {
    this.name = name
    this.site = site
  }
}

interface Event {
  atMs: number
  host: Host | undefined
  run: (() => void) | undefined
}

/** A sidecar reads the real table of listeners before it dials its app. Simulated time must not pass meanwhile. */
const unfinishedWork = new Set(['Immediate', 'FSReqPromise', 'CloseReq'])

export class World {
  nowMs = 1000
  /** The host whose event is running. The network's own events have none. */
  host: Host | undefined
  /** Pending events, the next one last. */
  readonly #events: Event[] = []
  readonly #restores: (() => void)[] = []

  constructor(seed: number) {
    const epochMs = Date.now()
    this.replace(performance, 'now', () => this.nowMs)
    this.replace(Date, 'now', () => epochMs + Math.floor(this.nowMs))
    this.replace(Math, 'random', seeded(seed))
    this.replace(globalThis, 'setTimeout', (run: () => void, ms: number) => this.#timer(run, ms, false))
    this.replace(globalThis, 'setInterval', (run: () => void, ms: number) => this.#timer(run, ms, true))
    for (const name of ['clearTimeout', 'clearInterval']) this.replace(globalThis, name, (timer?: NodeJS.Timeout) => timer?.close())
    this.replace(timerPromises, 'setTimeout', (ms: number) => new Promise(resolve => setTimeout(resolve, ms)))
  }

  /** Replaces a property until the world ends. */
  replace(owner: object, name: string, value: unknown): void {
    const original: unknown = Reflect.get(owner, name)
    this.#restores.push(() => Reflect.set(owner, name, original))
    Reflect.set(owner, name, value)
    syncBuiltinESMExports()
  }

  end(): void {
    for (const restore of this.#restores.toReversed()) restore()
    syncBuiltinESMExports()
  }

  after(ms: number, host: Host | undefined, run: () => void): Event {
    return this.#insert({ atMs: this.nowMs + ms, host, run })
  }

  async advance(ms: number): Promise<void> {
    const endMs = this.nowMs + ms
    while ((this.#events.at(-1)?.atMs ?? Infinity) <= endMs) {
      const event = this.#events.pop()!
      if (event.run === undefined) continue
      this.nowMs = event.atMs
      event.atMs = event.host?.pausedUntilMs ?? 0
      if (event.atMs > this.nowMs) this.#insert(event)
      else await this.on(event.host, event.run)
    }
    this.nowMs = endMs
  }

  /** Runs `action` on a host now, and waits until the event loop is idle. */
  async on<T>(host: Host | undefined, action: () => T): Promise<T> {
    this.host = host
    const result = action()
    do await new Promise(resolve => setImmediate(resolve))
    while (process.getActiveResourcesInfo().some(each => unfinishedWork.has(each)))
    return result
  }

  #insert(event: Event): Event {
    this.#events.splice(this.#events.findLastIndex(each => each.atMs > event.atMs) + 1, 0, event)
    return event
  }

  #timer(run: () => void, ms: number, repeats: boolean) {
    const { host } = this
    let event: Event | undefined
    const timer = {
      unref: () => timer,
      close() {
        if (event) event.run = undefined
      },
      refresh: () => {
        timer.close()
        event = this.after(Math.max(1, ms || 0), host, () => {
          if (repeats) timer.refresh()
          run()
        })
        return timer
      },
    }
    return timer.refresh()
  }
}
