/**
 * Adapts `InboundRequest` to the handler interfaces of the HTTP/1.1 and HTTP/2 codecs, and to their pools. HTTP/2 to the app is sent
 * without TLS.
 */
import type { RequestHead } from '../http1/head.ts'
import type { Opened, Refused, RequestHandler } from '../http1/request-handler.ts'
import type { RequestFields } from '../http2/fields.ts'
import type { HandledRequest, Http2RequestHandler } from '../http2/request-handler.ts'
import type { AppHttp2Pool, AppPool } from './app-pools.ts'
import { InboundRequest, type InboundRequestOptions } from './inbound-request.ts'

export class InboundHttp1 extends InboundRequest<AppPool> implements RequestHandler {
  readonly #opened: Opened

  constructor(options: InboundRequestOptions<AppPool>) {
    super(options)
    const { attempts } = this
    this.#opened = {
      ok: true,
      connect: fresh =>
        this.outside ? this.outside.upstream.connect(fresh, attempts) : (this.staleHost() ?? this.pool.acquire(attempts, fresh)),
      resume: stream => (this.outside ? this.outside.upstream.resume(stream, attempts) : this.pool.resume(stream.connection, attempts)),
      attempts,
      reportUnreached: false,
    }
  }

  open(head: RequestHead, startedMs: number): Opened | Refused {
    this.#opened.reportUnreached = this.options.isIsthmusClient || head.unreached
    return this.admit(head, startedMs) ?? this.#opened
  }

  malformed(status: number, reason: string): void {
    this.options.connection.malformed(status, reason)
  }

  internalError(error: unknown): void {
    this.options.internalError(error)
  }
}

export function inboundHttp2(options: InboundRequestOptions<AppHttp2Pool> & { flooded: () => void }): Http2RequestHandler {
  return {
    reportUnreached: options.isIsthmusClient,
    open: (fields, startedMs) => new InboundStream(fields, startedMs, options),
    malformed: (status, reason) => options.connection.malformed(status, reason),
    flooded: options.flooded,
    internalError: options.internalError,
  }
}

class InboundStream extends InboundRequest<AppHttp2Pool> implements HandledRequest {
  readonly refused: Refused | undefined
  readonly reportUnreached: boolean

  constructor(fields: RequestFields, startedMs: number, options: InboundRequestOptions<AppHttp2Pool>) {
    super(options)
    this.reportUnreached = fields.unreached
    this.refused = this.admit(fields, startedMs)
  }

  connect(fresh: boolean): ReturnType<HandledRequest['connect']> {
    const { pool, outside } = this
    return outside === undefined ? (this.staleHost() ?? pool.acquire(this.attempts)) : outside.upstream.connectHttp2(fresh, this.attempts)
  }
}
