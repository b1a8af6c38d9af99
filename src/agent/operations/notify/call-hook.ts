/** Calls a webhook. Its URL is a secret, so it stays in its file, and no result contains a part of it. */
import { hash } from 'node:crypto'
import { once } from 'node:events'
import { readFile } from 'node:fs/promises'
import type { IncomingMessage } from 'node:http'
import type { Clock } from '../../../lib/clock.ts'
import { egressRequest } from '../../../lib/dial/egress-request.ts'
import { hookUrl } from '../../../lib/net/hook-url.ts'
import type { Notification } from './message.ts'
import { bodiesFor, refusalIn } from './receivers.ts'

const timeoutMs = 10_000
const maxReplyBytes = 1024
/** The statuses with which a receiver, or a firewall in front of it, may refuse one message and accept another. */
const contentRefusals = new Set([400, 403, 406, 413, 415, 422, 500])

export interface CallFailure {
  cause: string
  status?: number
  retryAfterMs?: number
}

export interface Receiver {
  file: string
  /** Undefined if the file cannot be read, or has no URL. */
  url: URL | undefined
  /** Identifies the URL, and may be stored. */
  fingerprint: string | undefined
}

export async function receiverIn(file: string): Promise<Receiver> {
  const url = hookUrl(await readFile(file, 'utf8').catch(() => ''))
  return { file, url, fingerprint: url && hash('sha256', url.href).slice(0, 8) }
}

/** Posts the message, or sends a GET without one. Returns undefined once the receiver has accepted it, if only in a shorter form. */
export async function callHook(
  { file, url }: Receiver,
  message: Notification | undefined,
  clock: Clock,
  closed: AbortSignal,
): Promise<CallFailure | undefined> {
  if (!url) return { cause: `${file} cannot be read, or has no http or https URL` }
  let failure: CallFailure | undefined
  for (const body of message ? bodiesFor(url, message) : [undefined]) {
    failure = await send(url, body, clock, closed)
    if (!contentRefusals.has(failure?.status ?? 0) || closed.aborted) break
  }
  return failure
}

async function send(url: URL, body: object | undefined, clock: Clock, closed: AbortSignal): Promise<CallFailure | undefined> {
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
    const [response] = (await once(request.end(payload), 'response')) as [IncomingMessage]
    return await failureOf(response).finally(() => request.destroy())
  } catch (error) {
    if (ending.signal.aborted) return { cause: `the receiver does not answer within ${timeoutMs / 1000}s` }
    return { cause: `the connection fails (${codeOf(error) ?? 'no error code'})${ofProxy}` }
  } finally {
    timer.cancel()
    closed.removeEventListener('abort', end)
  }
}

async function failureOf(response: IncomingMessage): Promise<CallFailure | undefined> {
  const { statusCode: status = 0, headers } = response
  if (status >= 200 && status < 300) {
    const refusal = refusalIn(await beginningOf(response))
    return refusal === undefined
      ? undefined
      : { cause: `the receiver answers "${refusal}"`, status: refusal === 'error 413' ? 413 : status }
  }
  // A redirect would send the message to a host that the operator has not named.
  const cause = `the receiver answers ${status}${status >= 300 && status < 400 ? ', and redirects are not followed' : ''}`
  return { cause, status, retryAfterMs: Number(headers['retry-after']) * 1000 || 0 }
}

/** The status has said that the request was accepted, so a reply that breaks off is no failure. */
async function beginningOf(response: IncomingMessage): Promise<string> {
  let text = ''
  try {
    for await (const chunk of response.setEncoding('latin1')) if ((text += String(chunk)).length >= maxReplyBytes) break
  } catch {
    return text
  }
  return text
}

/** Returns the innermost code, such as ECONNREFUSED. Messages are not used, because they name the host. */
function codeOf(error: unknown): string | undefined {
  if (!(error instanceof Error)) return undefined
  return codeOf(error instanceof AggregateError ? error.errors[0] : error.cause) ?? (error as NodeJS.ErrnoException).code
}
