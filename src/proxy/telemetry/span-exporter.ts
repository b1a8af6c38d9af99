/**
 * Sends spans to a collector, one batch at a time. A batch is tried up to three times if the collector is unreachable or busy. After that,
 * or when the queue is full, spans are dropped and counted. The configured address may point at any server, so redirects are not followed
 * and no response text is used.
 */
import type { Agent as HttpConnections, IncomingHttpHeaders, IncomingMessage } from 'node:http'
import type { Readable } from 'node:stream'
import { setTimeout as delay } from 'node:timers/promises'
import { urlToHttpOptions } from 'node:url'
import { hostOfUrl } from '../../lib/net/address.ts'
import { dialer } from '../../lib/dial/dialer.ts'
import { httpAgent, ownRequest } from '../../lib/dial/http-agent.ts'
import { messageOf } from '../../lib/errors.ts'
import { withTrust } from '../../lib/tls/tls-trust.ts'
import type { Tracing } from '../../mesh/config/tracing-settings.ts'
import { otlpRejected, otlpRequest, zipkinRequest, type Attributes, type Span } from '../../wire/proxies/spans.ts'
import type { Losses } from './log-writer.ts'

export const exporterLimits = {
  flushMs: 1000,
  /**
   * The flush interval when only some requests are sampled. It is longer because there are few spans, and one export costs as much as a
   * dozen requests. The value is the default of OpenTelemetry's SDKs.
   */
  sampledFlushMs: 5000,
  batch: 512,
  queue: 2048,
  attempts: 3,
  timeoutMs: 5000,
  retryAfterMs: 30_000,
  answerBytes: 32,
} as const

/** The reason why the collector did not accept a batch. */
interface Refusal {
  text: string
  mayRetry: boolean
  /** The delay that the collector requested with Retry-After. */
  pauseMs?: number
  /** The number of rejected spans, if the collector accepted the rest of the batch. */
  count?: number
}

/** The gRPC statuses that OTLP defines as retryable: cancelled, deadline exceeded, aborted, out of range, unavailable, data loss. */
const retriedGrpcStatuses = new Set([1, 4, 10, 11, 14, 15])
const retriedStatuses = new Set([429, 502, 503, 504])
const grpcPrefixBytes = 5

const grpcPath = '/opentelemetry.proto.collector.trace.v1.TraceService/Export'

export class SpanExporter {
  readonly #protocol: Tracing['protocol']
  readonly #url: URL
  readonly #flushMs: number
  readonly #resource: Attributes
  readonly #losses: Losses
  readonly #connections: HttpConnections
  readonly #queue: Span[] = []
  #timeUp = new AbortController()
  #isFlushing = false
  #attempt: AbortController | undefined
  #timer: NodeJS.Timeout | undefined
  #sending: Promise<void> | undefined

  constructor({ protocol, url, percent }: Tracing, resource: Attributes, losses: Losses) {
    this.#protocol = protocol
    this.#url = new URL(url)
    this.#flushMs = percent < 100 ? exporterLimits.sampledFlushMs : exporterLimits.flushMs
    this.#resource = resource
    this.#losses = losses
    this.#connections = httpAgent(this.#url.protocol === 'https:', { keepAlive: true })
  }

  add(span: Span): void {
    if (this.#queue.length >= exporterLimits.queue) return this.#drop(1, 'it cannot keep up')
    if (this.#queue.push(span) >= exporterLimits.batch) this.#flush()
    else this.#flushLater()
  }

  /** Sends the queued spans, and gives up after `limitMs`. */
  async flush(limitMs: number): Promise<void> {
    const timer = setTimeout(() => {
      this.#timeUp.abort()
      this.#attempt?.abort()
    }, limitMs)
    this.#isFlushing = true
    this.#flush()
    await this.#sending
    clearTimeout(timer)
    this.#isFlushing = false
    this.#timeUp = new AbortController()
  }

  async close(limitMs: number): Promise<void> {
    await this.flush(limitMs)
    this.#connections.destroy()
  }

  #flushLater(): void {
    this.#timer ??= setTimeout(() => this.#flush(), this.#flushMs).unref()
  }

  #flush(): void {
    clearTimeout(this.#timer)
    this.#timer = undefined
    if (this.#queue.length > 0) this.#sending ??= this.#sendQueue()
  }

  async #sendQueue(): Promise<void> {
    do await this.#sendBatch(this.#queue.splice(0, exporterLimits.batch))
    while (this.#queue.length >= (this.#isFlushing ? 1 : exporterLimits.batch))
    this.#sending = undefined
    if (this.#queue.length > 0) this.#flushLater()
  }

  async #sendBatch(spans: readonly Span[]): Promise<void> {
    const { signal } = this.#timeUp
    const pause = (ms: number) => delay(ms, undefined, { signal, ref: false }).catch(() => {})
    for (let attempt = 1; !signal.aborted; attempt++) {
      const refusal = await this.#send(spans)
      if (refusal === undefined) return
      const { text, mayRetry, pauseMs = 0, count = spans.length } = refusal
      if (!mayRetry || attempt === exporterLimits.attempts || this.#isFlushing) {
        this.#drop(Math.min(count, spans.length), text)
        // The requested pause also applies to the next batch.
        if (pauseMs > 0 && !this.#isFlushing) await pause(pauseMs)
        return
      }
      await pause(Math.max(pauseMs, exporterLimits.flushMs * (attempt - Math.random() / 2)))
    }
    this.#drop(spans.length, 'it had not accepted them when the export ended')
  }

  async #send(spans: readonly Span[]): Promise<Refusal | undefined> {
    const attempt = (this.#attempt = new AbortController())
    const timer = setTimeout(() => attempt.abort(), exporterLimits.timeoutMs)
    try {
      const body = (this.#protocol === 'zipkin' ? zipkinRequest : otlpRequest)(this.#resource, spans)
      return await (this.#protocol === 'otlp-grpc' ? this.#call(body, attempt.signal) : this.#post(body, attempt.signal))
    } catch (error) {
      const { code = '' } = error as NodeJS.ErrnoException
      if (code.startsWith('HPE_')) return { text: 'it does not speak HTTP/1.1; the usual port of OTLP/HTTP is 4318', mayRetry: false }
      return { text: attempt.signal.aborted ? 'it does not answer' : messageOf(error) || code, mayRetry: true }
    } finally {
      clearTimeout(timer)
    }
  }

  #post(body: Buffer, signal: AbortSignal): Promise<Refusal | undefined> {
    const type = this.#protocol === 'zipkin' ? 'application/json' : 'application/x-protobuf'
    const options = { method: 'POST', headers: { 'content-type': type, ...notSampled }, agent: this.#connections, signal }
    return new Promise((resolve, reject) => {
      const request = ownRequest({ ...urlToHttpOptions(this.#url), ...options })
      let refusal = (): Refusal | undefined => ({ text: 'it does not answer', mayRetry: false })
      request.on('response', answer => {
        const start = startOf(answer)
        refusal = () => httpRefusal(answer, start())
      })
      request.on('close', () => resolve(refusal()))
      request.on('error', reject).end(body)
    })
  }

  async #call(body: Buffer, signal: AbortSignal): Promise<Refusal | undefined> {
    const { connect } = await import('node:http2')
    const isTls = this.#url.protocol === 'https:'
    const { socket } = await dialer.connect({ host: hostOfUrl(this.#url), port: Number(this.#url.port || (isTls ? 443 : 80)) }, signal)
    const session = connect(
      this.#url.origin,
      isTls ? withTrust({ socket, host: hostOfUrl(this.#url) }) : { createConnection: () => socket },
    )
    const prefix = Buffer.alloc(grpcPrefixBytes)
    prefix.writeUInt32BE(body.length, 1)
    return new Promise<Refusal | undefined>((resolve, reject) => {
      const headers = { ':method': 'POST', ':path': grpcPath, 'content-type': 'application/grpc', te: 'trailers', ...notSampled }
      const stream = session.on('error', reject).request(headers, { signal })
      let status = 14
      const read = (fields: IncomingHttpHeaders) => (status = Number(fields['grpc-status'] ?? status))
      stream.on('response', read).on('trailers', read).on('error', reject)
      const start = startOf(stream)
      stream.on('close', () =>
        resolve(
          status === 0
            ? partialRefusal(start().subarray(grpcPrefixBytes))
            : { text: `it answered with gRPC status ${status}`, mayRetry: retriedGrpcStatuses.has(status) },
        ),
      )
      stream.end(Buffer.concat([prefix, body]))
    }).finally(() => session.destroy())
  }

  #drop(count: number, why: string): void {
    this.#losses.dropped.count += count
    this.#losses.onDrop?.()
    this.#losses.failures.report('warn', '', `dropping spans for the collector at ${this.#url.origin}${this.#url.pathname}: ${why}`)
  }
}

/** Consumes a response body, and returns a function that gives its first bytes. */
function startOf(body: Readable): () => Buffer {
  let start = Buffer.alloc(0)
  body.on('data', (chunk: Buffer) => {
    start = Buffer.concat([start, chunk], Math.min(start.length + chunk.length, exporterLimits.answerBytes))
  })
  return () => start
}

function httpRefusal({ statusCode = 0, headers }: IncomingMessage, start: Buffer): Refusal | undefined {
  if (statusCode >= 200 && statusCode < 300) return headers['content-type'] === 'application/x-protobuf' ? partialRefusal(start) : undefined
  const after = headers['retry-after'] ?? '0'
  const askedMs = /^\d+$/.test(after) ? Number(after) * 1000 : Date.parse(after) - Date.now() || 0
  return {
    text: `it answered ${statusCode}`,
    mayRetry: retriedStatuses.has(statusCode),
    pauseMs: Math.min(askedMs, exporterLimits.retryAfterMs),
  }
}

function partialRefusal(start: Buffer): Refusal | undefined {
  const count = otlpRejected(start)
  return count === 0 ? undefined : { text: 'it has rejected some of them; its own log says why', mayRetry: false, count }
}

/**
 * Marks an export as not sampled. The collector may be an upstream in the mesh, and each export would otherwise create more spans to export.
 */
const notSampled = { traceparent: `00-${'1'.padStart(32, '0')}-${'1'.padStart(16, '0')}-00` }
