/** Calls a webhook. Its URL is a secret, so it stays in its file, and no result contains a part of it. */
import { once } from 'node:events'
import { readFile } from 'node:fs/promises'
import type { IncomingMessage } from 'node:http'
import type { Clock } from '../../lib/clock.ts'
import { egressRequest } from '../../lib/dial/egress-request.ts'
import { hookUrl } from '../../lib/net/hook-url.ts'

const timeoutMs = 10_000

/** Sends a POST with `body`, or a GET without one. Returns why that failed, or undefined after a 2xx response. */
export async function callHook(file: string, body: object | undefined, clock: Clock, closed: AbortSignal): Promise<string | undefined> {
  const url = hookUrl(await readFile(file, 'utf8').catch(() => ''))
  if (!url) return `${file} cannot be read, or has no http or https URL`
  const payload = body && Buffer.from(JSON.stringify(body))
  const headers = { 'User-Agent': 'isthmus', ...(payload && { 'Content-Type': 'application/json', 'Content-Length': payload.length }) }
  const ending = new AbortController()
  const end = () => ending.abort()
  const timer = clock.after(timeoutMs, end)
  closed.addEventListener('abort', end)
  let ofProxy = ''
  try {
    const onProxyProblem = () => (ofProxy = ', also through the egress proxy')
    const options = { method: payload ? 'POST' : 'GET', headers, ca: undefined, leavesCluster: true, signal: ending.signal, onProxyProblem }
    const request = (await egressRequest(url, options)).on('error', () => {})
    const [{ statusCode = 0 }] = (await once(request.end(payload), 'response')) as [IncomingMessage]
    request.destroy()
    if (statusCode >= 200 && statusCode < 300) return undefined
    // A redirect would send the message to a host that the operator has not named.
    return `the receiver answers ${statusCode}${statusCode >= 300 && statusCode < 400 ? ', and redirects are not followed' : ''}`
  } catch (error) {
    if (ending.signal.aborted) return `the receiver does not answer within ${timeoutMs / 1000}s`
    return `the connection fails (${codeOf(error) ?? 'no error code'})${ofProxy}`
  } finally {
    timer.cancel()
    closed.removeEventListener('abort', end)
  }
}

/** Returns the innermost code, such as ECONNREFUSED. Messages are not used, because they name the host. */
function codeOf(error: unknown): string | undefined {
  if (!(error instanceof Error)) return undefined
  return codeOf(error instanceof AggregateError ? error.errors[0] : error.cause) ?? (error as NodeJS.ErrnoException).code
}
