/**
 * Finds the end of HTTP/1.1 responses (RFC 9112, section 6.3), so that connections can be reused. Must be cheap, because the load generator must cost less than
 * what it measures: identical heads are parsed only once.
 */
import { servedByHeader } from '../../../../mesh/config/header-names.ts'

export interface Head {
  status: number
  /** Length of the body; `chunked`; or `close` if the end of the connection ends it. */
  length: number | 'chunked' | 'close'
  keepAlive: boolean
  servedBy?: string | undefined
  /** Set if the head or the trailers have a `grpc-status`. */
  grpc?: { status: string; message: string } | undefined
}

/** Maximum length of a head. */
const maxHeadBytes = 65_536
/** Maximum length of a chunk's size line. */
const maxChunkLineBytes = 1024
export const maxErrorBodyBytes = 1024

function readHead(text: string, method: string): Head | string {
  const match = /^HTTP\/1\.([01]) (\d{3})[ \r]/.exec(text)
  if (!match) return `no HTTP/1.1 response: ${JSON.stringify(text.slice(0, 40))}`
  const status = Number(match[2])
  const connection = field(text, 'connection')?.toLowerCase() ?? ''
  const keepAlive = match[1] === '1' ? !connection.includes('close') : connection.includes('keep-alive')
  if (method === 'HEAD' || status === 204 || status === 304 || status < 200) return { status, length: 0, keepAlive }
  if (field(text, 'transfer-encoding')?.toLowerCase().endsWith('chunked')) return { status, length: 'chunked', keepAlive }
  const length = field(text, 'content-length')
  if (length === undefined) return { status, length: 'close', keepAlive: false }
  return /^\d{1,15}$/.test(length) ? { status, length: Number(length), keepAlive } : `content-length is ${length}`
}

function withGrpc(head: Head, fields: string): Head {
  const status = field(fields, 'grpc-status')
  return status === undefined ? head : { ...head, grpc: { status, message: field(fields, 'grpc-message') ?? '' } }
}

function field(head: string, name: string): string | undefined {
  const lines = head.split('\r\n')
  const line = lines.find(each => each.slice(0, name.length + 1).toLowerCase() === `${name}:`)
  return line?.slice(name.length + 1).trim()
}

const noBytes: Buffer = Buffer.alloc(0)
const headEnd = Buffer.from('\r\n\r\n')

/** Parses the responses of a connection, one after another. */
export class ResponseReader {
  readonly #method: string
  #rest = noBytes
  #head: Head | undefined
  #left = 0
  #chunks: 'size' | 'data' | 'trailers' = 'size'
  #trailers = ''
  #bodyBytes = 0
  #errorBody = noBytes
  #lastText = ''
  #lastHead: Head | undefined

  constructor(method: string) {
    this.#method = method
  }

  /** The beginning of the last response's body, if its status is 400 or above. Otherwise empty. */
  get errorBody(): string {
    return this.#errorBody === noBytes ? '' : this.#errorBody.toString()
  }

  /** The size of the last response's body, without the framing of chunks. */
  get bodyBytes(): number {
    return this.#bodyBytes
  }

  /** The response that these bytes complete; undefined if it is incomplete; a text if it is invalid. */
  push(bytes: Buffer): Head | string | undefined {
    let data = this.#rest.length === 0 ? bytes : Buffer.concat([this.#rest, bytes])
    this.#rest = noBytes
    while (this.#head === undefined) {
      const end = data.indexOf(headEnd)
      if (end === -1) {
        if (data.length > maxHeadBytes) return 'a head without an end'
        this.#rest = data
        return undefined
      }
      const head = this.#headOf(data.toString('latin1', 0, end + 2))
      if (typeof head === 'string') return head
      data = data.subarray(end + 4)
      if (head.status < 200 && head.status !== 101) continue
      this.#head = head
      this.#left = typeof head.length === 'number' ? head.length : 0
      this.#chunks = 'size'
      this.#trailers = ''
      this.#bodyBytes = 0
      this.#errorBody = noBytes
    }
    return this.#body(this.#head, data)
  }

  /** Call it when the connection has ended. Returns the response that this completes, if any. */
  end(): Head | undefined {
    const head = this.#head?.length === 'close' ? this.#head : undefined
    this.#head = undefined
    return head
  }

  #headOf(text: string): Head | string {
    if (text === this.#lastText) return this.#lastHead!
    const head = readHead(text, this.#method)
    if (typeof head === 'string') return head
    const servedBy = field(text, servedByHeader)
    if (servedBy !== undefined) head.servedBy = servedBy
    this.#lastText = text
    return (this.#lastHead = withGrpc(head, text))
  }

  #body(head: Head, data: Buffer): Head | string | undefined {
    if (head.length === 'chunked') return this.#chunked(head, data)
    this.#noteBody(head, data, data.length)
    if (head.length === 'close') return undefined
    if (data.length > this.#left) return 'bytes after the response'
    this.#left -= data.length
    return this.#left === 0 ? this.#done(head) : undefined
  }

  #chunked(head: Head, bytes: Buffer): Head | string | undefined {
    let data = bytes
    for (;;) {
      if (this.#chunks === 'data') {
        this.#noteBody(head, data, this.#left - 2)
        if (data.length < this.#left) {
          this.#left -= data.length
          return undefined
        }
        data = data.subarray(this.#left)
        this.#chunks = 'size'
      }
      const end = data.indexOf('\r\n')
      if (end === -1) {
        if (data.length > maxChunkLineBytes) return 'a chunk size without an end'
        this.#rest = data
        return undefined
      }
      const line = data.toString('latin1', 0, end)
      data = data.subarray(end + 2)
      if (this.#chunks === 'trailers') {
        if (line === '') return data.length > 0 ? 'bytes after the response' : this.#done(withGrpc(head, this.#trailers))
        this.#trailers += `${line}\r\n`
        if (this.#trailers.length > maxHeadBytes) return 'trailers without an end'
        continue
      }
      const size = /^([0-9A-Fa-f]{1,8})(?:;.*)?$/.exec(line)
      if (!size) return `a chunk size ${JSON.stringify(line.slice(0, 40))}`
      // Including the line end after the data.
      this.#left = Number.parseInt(size[1]!, 16) + 2
      this.#chunks = this.#left === 2 ? 'trailers' : 'data'
    }
  }

  #noteBody({ status }: Head, data: Buffer, length: number): void {
    this.#bodyBytes += Math.max(0, Math.min(length, data.length))
    const wanted = Math.min(length, maxErrorBodyBytes - this.#errorBody.length)
    if (status >= 400 && wanted > 0) this.#errorBody = Buffer.concat([this.#errorBody, data.subarray(0, wanted)])
  }

  #done(head: Head): Head {
    this.#head = undefined
    return head
  }
}
