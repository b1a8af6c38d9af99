/**
 * The HTTP requests that verify a login: fetching the keys of an identity provider, or a Kubernetes token review. Their time and size are
 * limited.
 */
import type { IncomingMessage } from 'node:http'
import { abortAfter } from '../../../lib/time/abort.ts'
import { egressRequest, type EgressOptions } from '../../../lib/dial/egress-request.ts'
import { MeshError, messageOf } from '../../../lib/errors.ts'
import { readLimited } from '../../../lib/net/read-limited.ts'

const timeoutMs = 10_000
const maxBytes = 1024 * 1024
const maxRedirects = 10
const redirects = new Set([301, 302, 303, 307, 308])

export interface IdentityRequest {
  /** CA certificate that verifies the server, in PEM. Default: the system roots. */
  ca?: string
  /** Token that authenticates the agent. A request with one follows no redirect and uses no proxy. */
  bearer?: string
  /** Sent as JSON in a POST. */
  body?: unknown
  signal?: AbortSignal | undefined
}

/** Returns the JSON of a 2xx response. Errors name the URL and never what was sent. */
export async function askIdentity(
  url: string,
  { ca, bearer, body, signal = new AbortController().signal }: IdentityRequest = {},
): Promise<unknown> {
  const failed = (why: string, cause?: unknown) => new MeshError('unavailable', `cannot ask ${shownUrl(url)}: ${why}`, { cause })
  if (!URL.canParse(url) || !/^https?:$/.test(new URL(url).protocol)) throw failed('it is not an http or https URL')
  const payload = body === undefined ? undefined : JSON.stringify(body)
  let proxyProblem = ''
  const options: EgressOptions = {
    method: payload === undefined ? 'GET' : 'POST',
    ca: ca || undefined,
    leavesCluster: bearer === undefined,
    onProxyProblem: text => (proxyProblem = `; ${text}`),
    signal: abortAfter(signal, timeoutMs),
    headers: {
      Accept: 'application/json',
      ...(bearer !== undefined && { Authorization: `Bearer ${bearer}` }),
      ...(payload !== undefined && { 'Content-Type': 'application/json', 'Content-Length': Buffer.byteLength(payload) }),
    },
  }
  try {
    for (let at = new URL(url), hops = 0; hops <= maxRedirects; hops += 1) {
      const request = await egressRequest(at, options)
      proxyProblem = ''
      try {
        const response = await new Promise<IncomingMessage>((resolve, reject) => {
          request
            .on('response', resolve)
            .on('error', reject)
            .on('close', () => reject(new Error('it closed the connection')))
            .end(payload)
        })
        const { statusCode = 0, headers } = response
        if (statusCode >= 200 && statusCode <= 299) return await jsonOf(response)
        if (bearer !== undefined || !redirects.has(statusCode) || !headers.location) throw new Error(`it answered ${statusCode}`)
        const next = new URL(headers.location, at)
        if (next.protocol !== 'https:' && next.protocol !== at.protocol) throw new Error('it redirects to a URL that is not https')
        at = next
      } finally {
        request.destroy()
      }
    }
    throw new Error(`stopped after ${maxRedirects} redirects`)
  } catch (error) {
    const why = options.signal.aborted ? `no complete response within ${timeoutMs} ms` : messageOf(error)
    throw failed(proxyProblem.includes(why) ? why : why + proxyProblem, error)
  }
}

async function jsonOf(response: IncomingMessage): Promise<unknown> {
  const tooLarge = () => new Error(`the response is longer than ${maxBytes} bytes`)
  const bytes = await readLimited(response, maxBytes, { tooLarge })
  try {
    return JSON.parse(new TextDecoder().decode(bytes))
  } catch {
    // Do not pass on the parser's message: it quotes the response, and anyone may attempt a login and see the error.
    throw new Error('the response is not JSON')
  }
}

/** Formats a URL for error messages, without the password and the query, which may be secrets. */
function shownUrl(url: string): string {
  if (!URL.canParse(url)) return 'the identity provider'
  const { protocol, host, pathname } = new URL(url)
  return `${protocol}//${host}${pathname}`
}
