/**
 * What one attempt of a call has shown. Each attempt is classified once (request-attempts.ts). Its instance's breaker and its target's
 * health then get the same result.
 */

/**
 * - `good`: the response was complete, and its status was none of those below.
 * - `error`: a server error that may be the request's fault, such as a 500.
 * - `unavailable`: 502, 503, UNAVAILABLE, or a reset before the response.
 * - `unanswered`: 504, DEADLINE_EXCEEDED or a timeout, or the caller gave up on an instance that hangs.
 * - `broken`: a good response was reset or timed out after its head.
 * - `overloaded`: a proxy refused the call at a limit of connections or concurrent requests.
 * - `rate-limited`: 429 or RESOURCE_EXHAUSTED.
 * - `denied`: 403 or PERMISSION_DENIED.
 * - `unknown`: the attempt says nothing about the server, for example because the caller cancelled it.
 */
export type CallResult = 'good' | 'error' | 'unavailable' | 'unanswered' | 'broken' | 'overloaded' | 'rate-limited' | 'denied' | 'unknown'

const grpcResults: Readonly<Record<number, CallResult>> = {
  2: 'error',
  4: 'unanswered',
  7: 'denied',
  8: 'rate-limited',
  12: 'error',
  13: 'error',
  14: 'unavailable',
  15: 'error',
}

/** `grpcStatus` is -1 if the response has none. */
export function resultOfStatus(status: number, grpcStatus: number): CallResult {
  if (status < 400) return grpcStatus > 0 ? (grpcResults[grpcStatus] ?? 'good') : 'good'
  if (status === 403) return 'denied'
  if (status === 429) return 'rate-limited'
  if (status === 502 || status === 503) return 'unavailable'
  if (status === 504) return 'unanswered'
  return status >= 500 && status < 600 ? 'error' : 'good'
}

/** True if the server could not serve the call. Only these results make calls leave a target. */
export function isOutage(result: CallResult): boolean {
  return result === 'unavailable' || result === 'unanswered' || result === 'broken'
}

export function isLimit(result: CallResult): boolean {
  return result === 'overloaded' || result === 'rate-limited'
}

/** True for the results that Envoy counts as a 5xx response. */
export function isServerFault(result: CallResult): boolean {
  return isOutage(result) || result === 'error' || result === 'overloaded'
}

/** True for the gRPC statuses that stand for a 5xx. */
export function isServerError(grpcStatus: number): boolean {
  return isServerFault(resultOfStatus(200, grpcStatus))
}
