/**
 * The request object that a handler receives. One is created for every request, so it is written for speed: a single class, which computes
 * rarely used values on first access.
 */
import type { IncomingMessage } from 'node:http'
import type { Origin } from '../../lib/net/origin.ts'
import type { Tables } from '../catalog/tables/tables.ts'
import type { Caller } from './caller.ts'
import type { Query, ReadOptions } from './request.ts'
import type { Call, Method } from './route.ts'

/**
 * A lazily created AbortController for one request. It is aborted when the client disconnects, when the server closes, or with an error as
 * `reason`, which the dispatcher then throws.
 */
export class Ending {
  #controller: AbortController | undefined
  #isOver = false
  reason: unknown

  get signal(): AbortSignal {
    if (!this.#controller) {
      this.#controller = new AbortController()
      if (this.#isOver) this.#controller.abort(this.reason)
    }
    return this.#controller.signal
  }

  /** Aborts the request. Later calls are ignored. */
  abort(reason?: unknown): void {
    if (this.#isOver) return
    this.#isOver = true
    this.reason = reason
    this.#controller?.abort(reason)
  }
}

interface Parts {
  agent: Call['agent']
  unfiltered: Tables
  caller: Caller
  partition: string
  request: IncomingMessage
  method: Method
  path: string
  query: Query
  params: Readonly<Record<string, string | undefined>>
  origin: Origin
  translateWanAddrs: boolean
  waits: Call['waits']
  ending: Ending
  token: () => string
  read: () => ReadOptions
}

const noBody = Buffer.alloc(0)

export class RequestCall implements Call {
  readonly agent: Call['agent']
  readonly unfiltered: Tables
  readonly caller: Caller
  readonly partition: string
  readonly method: Method
  readonly path: string
  readonly query: Query
  readonly rest: string
  readonly params: Readonly<Record<string, string | undefined>>
  readonly origin: Origin
  readonly waits: Call['waits']
  body: Buffer = noBody
  upload?: AsyncIterable<Buffer>
  readonly #parts: Parts

  constructor(parts: Parts) {
    this.agent = parts.agent
    this.unfiltered = parts.unfiltered
    this.caller = parts.caller
    this.partition = parts.partition
    this.method = parts.method
    this.path = parts.path
    this.query = parts.query
    this.rest = parts.params['*'] ?? ''
    this.params = parts.params
    this.origin = parts.origin
    this.waits = parts.waits
    this.#parts = parts
  }

  readonly header = (name: string): string | undefined => headerOf(this.#parts.request, name)

  get rawHeaders(): readonly string[] {
    return this.#parts.request.rawHeaders
  }

  get translateWanAddrs(): boolean {
    return this.#parts.translateWanAddrs
  }

  get token(): string {
    return this.#parts.token()
  }

  get read(): ReadOptions {
    return this.#parts.read()
  }

  get signal(): AbortSignal {
    return this.#parts.ending.signal
  }
}

export function headerOf(request: IncomingMessage, name: string): string | undefined {
  const value = request.headers[name]
  return Array.isArray(value) ? value.join(', ') : value
}
