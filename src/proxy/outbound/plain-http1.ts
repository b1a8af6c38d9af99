/** Sends one client's requests over a connection of its own, without routes or timeouts: to a service with protocol tcp, or to a host outside the mesh. */
import { RequestAttempts } from '../../mesh/balance/request-attempts.ts'
import type { RequestHead } from '../http1/head.ts'
import type { ConnectFailure, Opened, RequestHandler, UpstreamStream } from '../http1/request-handler.ts'
import type { ByteStream } from '../io/byte-stream.ts'

export interface PlainHttp1Options {
  dial(): Promise<ByteStream | ConnectFailure>
  edit?(head: RequestHead): void
  /** `unansweredBody` and `resetsOnFailure` are described at `Opened` in http1/request-handler.ts. */
  unansweredBody?: string
  resetsOnFailure?: boolean
}

/**
 * How long an idle connection is reused. This is shorter than the keep-alive time of common servers, so that no request meets a closing
 * connection.
 */
const idleMs = 1000

export class PlainHttp1 implements RequestHandler, Opened {
  readonly ok = true
  readonly attempts = new RequestAttempts()
  readonly unansweredBody: string | undefined
  readonly resetsOnFailure: boolean | undefined
  readonly #options: PlainHttp1Options
  #last: UpstreamStream | undefined
  #releasedMs = -Infinity

  constructor(options: PlainHttp1Options) {
    this.#options = options
    this.unansweredBody = options.unansweredBody
    this.resetsOnFailure = options.resetsOnFailure
  }

  open(head: RequestHead): Opened {
    this.#options.edit?.(head)
    this.attempts.begin()
    this.attempts.timeoutMs = this.attempts.idleTimeoutMs = 0
    return this
  }

  connect(fresh: boolean): ReturnType<Opened['connect']> {
    if (!fresh && this.#last?.stream.writable && performance.now() - this.#releasedMs < idleMs) return this.#last
    this.close()
    return this.#options.dial().then(stream => {
      if (!('write' in stream)) return stream
      // The stream is dialled paused. Resume it in the next tick, when the exchange has attached its listeners.
      process.nextTick(() => stream.resume())
      const release = () => {
        dialled.reusable = true
        this.#releasedMs = performance.now()
      }
      const dialled: UpstreamStream = { stream, reusable: false, release, destroy: () => void stream.destroy() }
      return (this.#last = dialled)
    })
  }

  resume(stream: UpstreamStream): boolean {
    return stream === this.#last
  }

  finished(): void {}

  close(): void {
    this.#last?.destroy()
    this.#last = undefined
  }
}
