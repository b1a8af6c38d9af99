/**
 * Replies. Handlers return them as values. `send` writes them: headers, JSON, indentation and compression.
 */
import type { IncomingMessage, OutgoingHttpHeaders, ServerResponse } from 'node:http'
import { pipeline, type Readable } from 'node:stream'
import { createGzip, gzip } from 'node:zlib'
import { type AdviceText, commandsIn, plainText, withCommands } from '../../../lib/text/advice.ts'
import { commandsHeader, readCommandsHeader } from '../../../lib/text/commands-header.ts'
import { endAnswer } from '../../../lib/net/whole-request.ts'
import { nextSlice } from '../../../lib/time/slices.ts'
import type { Reading } from '../../state/catalog/tables/tables.ts'
import { EncodedJson, jsonChunks } from './json-text.ts'
import { httpLimits } from './limits.ts'

type Headers = Record<string, string>

export type Reply<Json = unknown> = RawReply | { kind: 'json'; status: number; headers: Headers; value: Json }

/** A reply whose body is not a JSON value. */
export type RawReply =
  /** `gzipBytes` overrides `httpLimits.gzipBytes`, the minimum size for compression. */
  | { kind: 'bytes'; status: number; headers: Headers; body: Buffer | string; gzipBytes?: number }
  /** A response of unlimited length: `start` is called once the headers are sent, and writes the body. */
  | { kind: 'stream'; status: number; headers: Headers; start: (response: ServerResponse) => void }
  /** The answer of another server, passed on as it arrives. */
  | { kind: 'passed-on'; status: number; headers: Headers; body: Readable }

/** Returns a header name in the capitalization that all replies use, so that no response has the same header twice. */
export function canonicalHeader(name: string): string {
  return name.toLowerCase().replaceAll(/(^|-)[a-z]/g, letter => letter.toUpperCase())
}

export function json<Json>(value: Json, headers: Headers = {}, status = 200): Reply<Json> {
  return { kind: 'json', status, headers, value }
}

/** A reply of JSON text that is already encoded. */
export function encodedJson<Json>(text: string, headers: Headers = {}): Reply<EncodedJson<Json>> {
  return json(new EncodedJson<Json>(text), headers)
}

/** Warns of settings that were stored and have no effect. */
export function noteHeader(notes: readonly AdviceText[]): Headers {
  if (notes.length === 0) return {}
  return {
    'X-Isthmus-Note': notes
      .map(plainText)
      .join('; ')
      .replaceAll(/[^ -~]/g, '?'),
    ...commandsHeader(commandsIn(...notes)),
  }
}

/** Adds warnings to those that a reply has. */
export function withNotes(reply: Reply, notes: readonly AdviceText[]): Reply {
  if (notes.length === 0) return reply
  const { 'X-Isthmus-Note': text, 'X-Isthmus-Commands': commands } = reply.headers
  const present = text === undefined ? [] : [withCommands(text, readCommandsHeader({ 'x-isthmus-commands': commands }))]
  return { ...reply, headers: { ...reply.headers, ...noteHeader([...notes, ...present]) } }
}

/** 200 without a body, as many of Consul's handlers reply. */
export function empty(headers: Headers = {}, status = 200): RawReply {
  return { kind: 'bytes', status, headers, body: '' }
}

export function bytes(body: Buffer | string, contentType: string, headers: Headers = {}, status = 200): RawReply {
  return { kind: 'bytes', status, headers: { 'Content-Type': contentType, ...headers }, body }
}

export function text(body: string, status: number, headers: Headers = {}): RawReply {
  return bytes(body, 'text/plain; charset=utf-8', headers, status)
}

export interface MetaOptions {
  /** The consistency mode to report in a header, which only some endpoints do. */
  consistency?: 'leader' | 'stale' | 'consistent'
  backend?: 'blocking-query' | 'streaming'
  /** Adds the headers of a cache hit, for endpoints that Consul's agent cache serves. */
  cached?: boolean
}

export const cacheHeaders: Headers = { 'X-Cache': 'HIT', Age: '0' }

/** Headers of a read. The Go client requires a numeric X-Consul-Lastcontact and ignores an index of 0, so 0 is never sent. */
export function metaHeaders(reading: Pick<Reading<unknown>, 'index'>, options: MetaOptions = {}): Headers {
  const streaming = options.backend === 'streaming'
  const headers: Headers = {
    'X-Consul-Index': String(Math.max(1, reading.index)),
    'X-Consul-Knownleader': String(!streaming),
    'X-Consul-Lastcontact': '0',
    'X-Consul-Query-Backend': options.backend ?? 'blocking-query',
  }
  if (options.consistency) headers['X-Consul-Effective-Consistency'] = options.consistency
  return options.cached ? { ...headers, ...cacheHeaders } : headers
}

/** Headers of a GET whose read failed. */
export const failedMeta: Headers = {
  'X-Consul-Index': '1',
  'X-Consul-Knownleader': 'false',
  'X-Consul-Lastcontact': '0',
  'X-Consul-Query-Backend': 'blocking-query',
}

export interface SendOptions {
  request: IncomingMessage
  /** Headers common to all routes of Consul's API; empty for other replies. */
  common: Headers
  pretty: boolean
  compress: boolean
  /** The connection is closed if the client reads nothing for this time. */
  timeoutMs: number
}

export function send(response: ServerResponse, reply: Reply, options: SendOptions): void {
  if (response.headersSent || response.destroyed) {
    if (reply.kind === 'passed-on') reply.body.destroy()
    return
  }
  const headers: Record<string, string | number> = { ...options.common, ...reply.headers }
  if (reply.kind === 'stream') {
    response.writeHead(reply.status, headers).flushHeaders()
    reply.start(response)
    return
  }
  response.setTimeout(options.timeoutMs, () => response.destroy())
  if (reply.kind === 'passed-on') {
    response.writeHead(reply.status, headers)
    return void pipeline(reply.body, response, () => undefined)
  }
  let body: Buffer
  if (reply.kind === 'json') {
    headers['Content-Type'] = 'application/json'
    const chunks = jsonChunks(reply.value, options.pretty)
    const first = chunks.next()
    body = first.value
    if (!first.done) {
      const compresses = options.compress && acceptsGzip(options.request)
      response.writeHead(reply.status, compresses ? { ...headers, 'Content-Encoding': 'gzip' } : headers)
      // A failure breaks the connection, so that the client does not take a part of the list for all of it.
      if (compresses) pipeline(inSlices(body, chunks), createGzip(), response, () => undefined)
      else pipeline(inSlices(body, chunks), response, () => undefined)
      return
    }
  } else body = typeof reply.body === 'string' ? Buffer.from(reply.body) : reply.body
  const gzipBytes = (reply.kind === 'bytes' && reply.gzipBytes) || httpLimits.gzipBytes
  if (options.compress && body.length >= gzipBytes && acceptsGzip(options.request)) {
    return sendCompressed(options.request, response, body, { status: reply.status, headers })
  }
  headers['Content-Length'] = body.length
  endAnswer(options.request, response.writeHead(reply.status, headers), body)
}

async function* inSlices(first: Buffer, rest: Generator<Buffer, Buffer>): AsyncGenerator<Buffer> {
  yield first
  for (;;) {
    await nextSlice()
    const { value, done } = rest.next()
    yield value
    if (done) return
  }
}

export function acceptsGzip(request: IncomingMessage): boolean {
  const header = request.headers['accept-encoding']
  return typeof header === 'string' && header.split(',').some(each => /^\s*gzip\s*(;\s*q=(?!0(\.0*)?\s*$).*)?$/i.test(each))
}

function sendCompressed(
  request: IncomingMessage,
  response: ServerResponse,
  body: Buffer,
  { status, headers }: { status: number; headers: OutgoingHttpHeaders },
): void {
  gzip(body, (error, packed) => {
    if (response.destroyed) return
    if (!error) headers['Content-Encoding'] = 'gzip'
    const out = error ? body : packed
    headers['Content-Length'] = out.length
    endAnswer(request, response.writeHead(status, headers), out)
  })
}
