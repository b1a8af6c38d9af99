/**
 * The request object that a handler receives. One is created for every request, so it is written for speed: a single class, which computes
 * rarely used values on first access.
 */
import type { IncomingMessage } from 'node:http'
import type { Origin } from '../../../lib/net/origin.ts'
import type { Method } from '../../../wire/api/api.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import type { Caller } from '../../identity/acl/caller.ts'
import type { Query, ReadOptions } from './request.ts'
import type { Call } from './route.ts'
import type { CommonParts } from './parts.ts'

/**
 * A lazily created AbortController for one request. It is aborted when the client disconnects, when the server closes, or with an error as
 * `reason`, which the dispatcher then throws.
 */
export class Ending {
  #controller: AbortController | undefined
  #isAborted = false
  reason: unknown

  get signal(): AbortSignal {
    if (!this.#controller) {
      this.#controller = new AbortController()
      if (this.#isAborted) this.#controller.abort(this.reason)
    }
    return this.#controller.signal
  }

  /** Aborts the request. Later calls are ignored. */
  abort(reason?: unknown): void {
    if (this.#isAborted) return
    this.#isAborted = true
    this.reason = reason
    this.#controller?.abort(reason)
  }
}

interface Options<Parts extends CommonParts> {
  agent: Call<Parts>['agent']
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

export class RequestCall<Parts extends CommonParts> implements Call<Parts> {
  readonly agent: Call<Parts>['agent']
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
  readonly #options: Options<Parts>

  constructor(options: Options<Parts>) {
    this.agent = options.agent
    this.unfiltered = options.unfiltered
    this.caller = options.caller
    this.partition = options.partition
    this.method = options.method
    this.path = options.path
    this.query = options.query
    this.rest = options.params['*'] ?? ''
    this.params = options.params
    this.origin = options.origin
    this.waits = options.waits
    this.#options = options
  }

  readonly header = (name: string): string | undefined => headerOf(this.#options.request, name)

  get rawHeaders(): readonly string[] {
    return this.#options.request.rawHeaders
  }

  get translateWanAddrs(): boolean {
    return this.#options.translateWanAddrs
  }

  get token(): string {
    return this.#options.token()
  }

  get read(): ReadOptions {
    return this.#options.read()
  }

  get signal(): AbortSignal {
    return this.#options.ending.signal
  }
}

export function headerOf(request: IncomingMessage, name: string): string | undefined {
  const value = request.headers[name]
  return Array.isArray(value) ? value.join(', ') : value
}
