/**
 * What a handler gets of a request. Written for speed, because one is made for every request: its parts are fields of one class, and what only some
 * requests need is made when it is first asked for.
 */
import type { IncomingMessage } from 'node:http'
import type { Origin } from '../../lib/net/origin.ts'
import type { Tables } from '../catalog/tables.ts'
import type { Caller } from './caller.ts'
import type { Query, ReadOptions } from './request.ts'
import type { Call, Method } from './route.ts'

/** The end of a request that may still be under way: its client has gone, the server closes, or the reason is thrown. */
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

  /** Only the first reason counts. */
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
