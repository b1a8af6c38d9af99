/**
 * Handles the requests of one HTTP/1.1 connection from an app, or at a gateway from a peer: routes them and sends them to upstreams
 * (outbound-request.ts).
 */
import { logInternalError } from '../../lib/internal-error.ts'
import type { RequestHandler, Opened, Outcome, Refused, UpstreamStream } from '../http1/request-handler.ts'
import type { RequestHead, ResponseHead } from '../http1/head.ts'
import { OutboundRequest, type Acquire, type Client, type OutboundOptions } from './outbound-request.ts'

const connect: Acquire<UpstreamStream> = (upstream, attempts, fresh) => upstream.connect(fresh, attempts)

export class OutboundHttp1 implements RequestHandler {
  readonly #options: OutboundOptions
  readonly #request: OutboundRequest<UpstreamStream>
  readonly #opened: Opened

  constructor(options: OutboundOptions, client: Client, acquire: Acquire<UpstreamStream> = connect) {
    this.#options = options
    const request = (this.#request = new OutboundRequest(options, acquire, client))
    this.#opened = {
      ok: true,
      connect: fresh => request.connect(fresh),
      resume: stream => request.upstream?.resume(stream, request.attempts) === true,
      attempts: request.attempts,
      reportUnreached: client.isIsthmus,
    }
  }

  open(head: RequestHead, startedMs: number): Opened | Refused {
    return this.#request.open(head, startedMs) ?? this.#opened
  }

  editResponse(head: ResponseHead): void {
    this.#request.editResponse(head)
  }

  reauthorize(): Refused | undefined {
    return this.#request.reauthorize()
  }

  allowedUntilMs(): number {
    return this.#request.allowedUntilMs()
  }

  malformed(status: number, reason: string): void {
    this.#request.record.connection.malformed(status, reason)
  }

  internalError(error: unknown): void {
    const { logger, name } = this.#options
    logInternalError(logger, error, 'forwarding a request', { upstream: name })
  }

  finished(outcome: Outcome): void {
    this.#request.finished(outcome)
  }
}
