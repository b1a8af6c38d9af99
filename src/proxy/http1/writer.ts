/** Writes local replies, heads and chunks, with as few writes as possible. */
import type { ByteStream } from '../io/byte-stream.ts'
import { copyIfShared, slice } from '../../lib/node-internals/read-buffer.ts'
import { readLatin1 } from '../../lib/node-internals/latin1.ts'

const phrases: Record<number, string> = {
  307: 'Temporary Redirect',
  400: 'Bad Request',
  403: 'Forbidden',
  404: 'Not Found',
  408: 'Request Timeout',
  413: 'Content Too Large',
  414: 'URI Too Long',
  417: 'Expectation Failed',
  429: 'Too Many Requests',
  431: 'Request Header Fields Too Large',
  500: 'Internal Server Error',
  501: 'Not Implemented',
  502: 'Bad Gateway',
  503: 'Service Unavailable',
  504: 'Gateway Timeout',
  505: 'HTTP Version Not Supported',
}

/**
 * A complete response that the proxy itself sends. `connection` is empty or a `connection: …` line; `headers` contains names and values in
 * turn. `head` is true for a HEAD request, whose response has no body.
 */
export function localReply(status: number, body: string, connection: string, head: boolean, headers?: readonly string[]): string {
  let more = headers?.[0] === 'content-type' ? connection : `content-type: text/plain\r\n${connection}`
  if (headers !== undefined) for (let i = 0; i < headers.length; i += 2) more += `${headers[i]!}: ${headers[i + 1]!}\r\n`
  const length = Buffer.byteLength(body, 'latin1')
  return `HTTP/1.1 ${status} ${phrases[status] ?? ''}\r\ncontent-length: ${length}\r\n${more}\r\n${head ? '' : body}`
}

/** Envoy's message for a request whose upstream connection failed. */
export function resetText(reset: string): string {
  return `upstream connect error or disconnect/reset before headers. reset reason: ${reset}`
}

/**
 * Writes a head and the body bytes [from, to). Up to `coalesce` bytes are copied into the same write, which is cheaper than a second
 * buffer.
 */
export function writeHead(stream: ByteStream, head: string, buffer: Buffer, from: number, to: number, coalesce: number): boolean {
  if (to === from) return stream.write(head, 'latin1')
  if (to - from <= coalesce) return stream.write(head + readLatin1(buffer, from, to), 'latin1')
  stream.cork()
  stream.write(head, 'latin1')
  const more = stream.write(sliceForWrite(stream, buffer, from, to))
  stream.uncork()
  return more
}

/** Writes one chunk of a chunked body. */
export function writeChunk(stream: ByteStream, buffer: Buffer, from: number, to: number): boolean {
  stream.cork()
  stream.write(`${(to - from).toString(16)}\r\n`, 'latin1')
  stream.write(sliceForWrite(stream, buffer, from, to))
  const more = stream.write('\r\n', 'latin1')
  stream.uncork()
  return more
}

/** The bytes [from, to) in a form that can be written to this stream. */
export function sliceForWrite(stream: ByteStream, buffer: Buffer, from: number, to: number): Buffer {
  const bytes = slice(buffer, from, to)
  return stream.copies === true ? bytes : copyIfShared(bytes)
}
