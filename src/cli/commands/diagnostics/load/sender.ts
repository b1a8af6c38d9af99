/** A sender has one request in flight at a time, and reports exactly one result for it, at the latest after the timeout. */
import { decodeGrpcMessage, grpcCodeName } from '../../../../lib/net/grpc.ts'

/** Why a request got no complete response. `unanswered` means that the run ended first. */
export type Failure = 'connect' | 'closed' | 'reset' | 'malformed' | 'timeout' | 'unanswered'
/** An HTTP status, a gRPC status such as `grpc-Unavailable`, or a failure. */
export type Outcome = number | `grpc-${string}` | Failure

export interface Result {
  outcome: Outcome
  /** The body of an error response, or the text of another failure. It is empty if there is none. */
  reason: string
  bodyBytes: number
  /** The header in which the caller's sidecar has named the target. */
  servedBy?: string | undefined
}

interface Response {
  status: number
  grpc: { status: string; message: string } | undefined
  servedBy: string | undefined
  errorBody: string
  bodyBytes: number
}

export const closedEarly = 'the connection was closed before the response ended'

export const isResponse = (outcome: Outcome) => typeof outcome === 'number' || outcome.startsWith('grpc-')
export const isSuccess = (outcome: Outcome) => (typeof outcome === 'number' ? outcome < 400 : outcome === 'grpc-OK')

export abstract class Sender {
  readonly #timeoutMs: number
  #done: ((result: Result) => void) | undefined
  #timer: NodeJS.Timeout | undefined
  #deadlineMs = 0

  constructor(timeoutMs: number) {
    this.#timeoutMs = timeoutMs
  }

  /** Call it only after the previous request has ended. */
  send(done: (result: Result) => void): void {
    this.#done = done
    this.#deadlineMs = performance.now() + this.#timeoutMs
    // The timer of an earlier request stays in place, because a timer for each request would cost more than the request.
    this.#timer ??= setTimeout(() => this.#checkDeadline(), this.#timeoutMs)
    this.write()
  }

  /** Ends the in-flight request, if there is one, with this result. The sender can be used again. */
  fail(outcome: Failure, reason: string): void {
    if (!this.isBusy) return
    this.abort()
    this.#finish({ outcome, reason, bodyBytes: 0 })
  }

  /** Releases the connection. An in-flight request gets no result. */
  close(): void {
    clearTimeout(this.#timer)
    this.#timer = this.#done = undefined
    this.abort()
  }

  protected abstract write(): void
  /** Stops the in-flight request, and ignores all that still arrives for it. */
  protected abstract abort(): void

  protected get isBusy(): boolean {
    return this.#done !== undefined
  }

  protected answer({ status, grpc, servedBy, errorBody, bodyBytes }: Response): void {
    if (grpc === undefined || status !== 200) this.#finish({ outcome: status, reason: errorBody, bodyBytes, servedBy })
    else this.#finish({ outcome: `grpc-${grpcCodeName(grpc.status)}`, reason: decodeGrpcMessage(grpc.message), bodyBytes, servedBy })
  }

  #finish(result: Result): void {
    const done = this.#done
    this.#done = undefined
    done?.(result)
  }

  #checkDeadline(): void {
    const leftMs = this.#deadlineMs - performance.now()
    this.#timer = this.isBusy && leftMs > 0 ? setTimeout(() => this.#checkDeadline(), Math.ceil(leftMs)) : undefined
    if (leftMs <= 0) this.fail('timeout', 'no response within --timeout')
  }
}
