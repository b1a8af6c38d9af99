/** The views of a request that matchers read. The HTTP/1 and HTTP/2 codecs both provide them without copying. */

/**
 * The parts of a request that permissions can check. `path` is raw, without the query; `headers` is flat: lower-case name, value, name,
 * value…
 */
export interface HttpFacts {
  method: string
  path: string
  readonly headers: readonly string[]
  /** HTTP/2's equivalent of `host`. */
  readonly authority?: string
  /** Path and query. */
  readonly target?: string | undefined
}

/** The parts of a request that routes can match. */
export interface RouteFacts extends HttpFacts {
  readonly target: string
}

export function isEventStream(response: { get(name: string): string | undefined } | undefined): boolean {
  return /^text\/event-stream\s*(?:;|$)/i.test(response?.get('content-type') ?? '')
}
