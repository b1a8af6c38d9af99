/**
 * Pauses the connection of an app whose uploads wait for a partner. An app may have thousands of connections, whose open windows together
 * exceed the buffer budget. A paused connection shows no cancellation and no close, so uploads that stay stalled are reset.
 */
import { bufferLimits } from '../../io/buffer-budget.ts'
import { errorCode } from './frames.ts'
import type { Http2Session } from './session.ts'

export class AppPause {
  readonly #session: Http2Session
  /** While the connection is paused: the bytes that it held when an upload last moved, and the time of that. */
  #paused: { heldBytes: number; sinceMs: number } | undefined

  constructor(session: Http2Session) {
    this.#session = session
  }

  review(): void {
    const { account, receiving, sending, socket, link, streams } = this.#session
    // A connection whose responses wait for a window update has to be read.
    if (account?.isOverBudget !== true || receiving.held === 0 || sending.unsent > 0) {
      if (this.#paused) socket.resume()
      this.#paused = undefined
      return
    }
    const nowMs = link.clock.monotonicMs()
    if (this.#paused?.heldBytes !== receiving.held) {
      this.#paused = { heldBytes: receiving.held, sinceMs: nowMs }
      socket.pause()
    } else if (nowMs - this.#paused.sinceMs >= bufferLimits.stalledPauseMs) {
      for (const stream of streams.values()) if (stream.held > 0) stream.reset(errorCode.enhanceYourCalm)
    }
  }
}
