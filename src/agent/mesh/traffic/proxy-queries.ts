/** Puts questions to the proxies that have a snapshot stream from this server (wire/proxies/proxy-queries.ts). */
import { randomUUID } from 'node:crypto'
import { isSameName } from '../../../mesh/names/service-name.ts'
import type { ProxyQuery } from '../../../wire/proxies/proxy-queries.ts'
import { RefusedProxy } from '../../../wire/proxies/traffic-report.ts'

export interface AskableProxy extends RefusedProxy {
  pending: Map<string, ProxyQuery>
  /** Sends a `sync` line now. */
  flush: () => void
}

const maxPending = 128

export class ProxyQueries {
  readonly #streams = new Set<AskableProxy>()
  readonly #waiting = new Map<string, (answer?: Buffer) => void>()

  /** Registers a stream until `close` is called. The caller must put the result of `ask` into each `sync` line of the stream. */
  follow(proxy: RefusedProxy, flush: () => void): { ask(): Record<string, ProxyQuery> | undefined; close(): void } {
    const stream: AskableProxy = { ...proxy, flush, pending: new Map() }
    this.#streams.add(stream)
    return {
      ask: () => (stream.pending.size === 0 ? undefined : Object.fromEntries(stream.pending)),
      close: () => {
        this.#streams.delete(stream)
        for (const id of stream.pending.keys()) this.#waiting.get(id)?.()
      },
    }
  }

  /** Returns the newest stream of each proxy on a node, which after a hot restart is that of the successor. */
  on(node: string): AskableProxy[] {
    return [...new Map([...this.#streams].flatMap(each => (isSameName(each.node, node) ? [[each.proxyId, each] as const] : []))).values()]
  }

  /** Returns undefined unless the proxy sends a valid answer in time. */
  async ask<T>(proxy: AskableProxy, query: ProxyQuery, schema: { parse(value: unknown): T }, timeoutMs: number): Promise<T | undefined> {
    if (proxy.pending.size >= maxPending || !this.#streams.has(proxy) || timeoutMs <= 0) return undefined
    const id = randomUUID()
    const answered = new Promise<Buffer | undefined>(resolve => this.#waiting.set(id, resolve))
    const timer = setTimeout(() => this.answer(id), timeoutMs).unref()
    proxy.pending.set(id, query)
    try {
      proxy.flush()
      const body = await answered
      return body && schema.parse(JSON.parse(body.toString()))
    } catch {
      return undefined
    } finally {
      clearTimeout(timer)
      proxy.pending.delete(id)
      this.#waiting.delete(id)
    }
  }

  answer(id: string, body?: Buffer): void {
    this.#waiting.get(id)?.(body)
  }
}
