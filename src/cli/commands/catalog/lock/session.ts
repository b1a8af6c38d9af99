/** The session that holds a lock. It is renewed while open, and destroyed at the end, so that others need not wait for its TTL. */
import { setTimeout as delay } from 'node:timers/promises'
import { abortAfter } from '../../../../lib/time/abort.ts'
import { apiPath } from '../../../../api-client/api-path.ts'
import type { AgentClient } from '../../../../api-client/client.ts'

const ttlMs = 15_000
const renewMs = ttlMs / 2
const retryMs = 1000

export class LockSession {
  readonly #client: AgentClient
  readonly #closing = new AbortController()
  readonly id: string
  /** Resolves when the session has expired, or when it could not be renewed for the length of its TTL. */
  readonly ended: Promise<void>

  private constructor(client: AgentClient, id: string) {
    this.#client = client
    this.id = id
    this.ended = this.#renew()
  }

  /** `behavior` says whether the keys that the session locks are released or deleted when it ends. */
  static async open(client: AgentClient, name: string, behavior: 'release' | 'delete'): Promise<LockSession> {
    const body = { Name: name, TTL: `${ttlMs / 1000}s`, Behavior: behavior }
    const { ID: id } = await client.json('PUT', '/v1/session/create', { body })
    return new LockSession(client, id)
  }

  async #renew(): Promise<void> {
    const { signal } = this.#closing
    let renewedAt = performance.now()
    let pause = renewMs
    while (performance.now() - renewedAt < ttlMs) {
      try {
        await delay(pause, undefined, { signal })
        const askedAt = performance.now()
        // The request must not take longer than the session lives.
        const inTime = abortAfter(signal, renewedAt + ttlMs - askedAt)
        const { status } = await this.#client.call('PUT', apiPath('/v1/session/renew/*', this.id), { signal: inTime }, [404])
        if (status === 404) return
        renewedAt = askedAt
        pause = renewMs
      } catch {
        if (signal.aborted) return
        pause = retryMs
      }
    }
  }

  async close(): Promise<void> {
    this.#closing.abort()
    await this.#client.call('PUT', apiPath('/v1/session/destroy/*', this.id))
  }
}
