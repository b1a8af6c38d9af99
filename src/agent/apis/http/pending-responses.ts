/** Responses that are not sent yet. A closing server waits for them, up to a timeout. */
import type { ServerResponse } from 'node:http'

export class PendingResponses {
  readonly #pending = new Set<ServerResponse>()
  #drained: (() => void) | undefined

  add(response: ServerResponse): void {
    this.#pending.add(response)
    if (this.#drained) endConnection(response)
    response.once('close', () => this.remove(response))
  }

  /** Excludes a response that has no end, such as a stream. */
  remove(response: ServerResponse): void {
    if (this.#pending.delete(response) && this.#pending.size === 0) this.#drained?.()
  }

  /** Resolves when all responses are sent, or after `timeoutMs`. Their connections are closed afterwards. */
  async drain(timeoutMs: number): Promise<void> {
    await new Promise<void>(resolve => {
      const timer = setTimeout(resolve, timeoutMs)
      this.#drained = () => {
        clearTimeout(timer)
        resolve()
      }
      for (const response of this.#pending) endConnection(response)
      if (this.#pending.size === 0) this.#drained()
    })
  }
}

function endConnection(response: ServerResponse): void {
  if (!response.headersSent) response.setHeader('Connection', 'close')
}
