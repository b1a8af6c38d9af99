/** An HTTP check: 2xx passes, 429 warns, everything else is critical. The timeout covers the whole exchange. */
import type http from 'node:http'
import type https from 'node:https'
import { urlToHttpOptions } from 'node:url'
import { hostOfUrl } from '../lib/net/address.ts'
import { httpAgent, ownRequest } from '../lib/dial/http-agent.ts'
import { messageOf } from '../lib/errors.ts'
import type { CheckDefinition } from '../mesh/catalog/check.ts'
import { permittedHost } from './confinement.ts'
import { tlsOptions, withDeadline } from './connect.ts'
import { defaultOutputSize, failure, type Outcome } from './poll.ts'

const maxRedirects = 10
const maxHeaderSize = 1024 * 1024
/** Headers that are dropped when a redirect leads to another host. */
const credentials = new Set(['authorization', 'cookie', 'proxy-authorization'])

interface Exchange {
  url: URL
  method: string
  headers: Record<string, string[]>
  body: string | undefined
}

interface Answer {
  status: number
  statusText: string
  location: string | undefined
  body: string
}

export async function checkHttp(definition: CheckDefinition, stop: AbortSignal): Promise<Outcome> {
  const target = definition.http ?? ''
  const method = (definition.method || 'GET').toUpperCase()
  return withDeadline(definition, stop, async over => {
    try {
      const { status, statusText, body } = await follow(definition, method, over)
      const output = `HTTP ${method} ${target}: ${status} ${statusText} Output: ${body}`
      if (status >= 200 && status < 300) return { status: 'passing', output }
      return { status: status === 429 ? 'warning' : 'critical', output }
    } catch (error) {
      const cause = over.aborted ? 'context deadline exceeded' : messageOf(error)
      return failure(`${method[0]}${method.slice(1).toLowerCase()} "${target}": ${cause}`, error)
    }
  })
}

async function follow(definition: CheckDefinition, method: string, signal: AbortSignal): Promise<Answer> {
  let exchange: Exchange = { url: new URL(definition.http ?? ''), method, headers: definition.header ?? {}, body: definition.body }
  for (let hops = 0; ; hops += 1) {
    const answer = await request(exchange, definition, signal)
    const redirected = [301, 302, 303, 307, 308].includes(answer.status) && answer.location !== undefined
    if (!redirected || definition.disableRedirects) return answer
    if (hops === maxRedirects) throw new Error(`stopped after ${maxRedirects} redirects`)
    exchange = redirect(exchange, answer)
  }
}

function redirect(exchange: Exchange, answer: Answer): Exchange {
  const url = new URL(answer.location!, exchange.url)
  const keepsBody = answer.status === 307 || answer.status === 308 || exchange.method === 'HEAD'
  const isSameHost = url.host === exchange.url.host
  const keepsHost = isSameHost && !URL.canParse(answer.location!)
  const headers = Object.entries(exchange.headers).filter(([name]) => {
    const lower = name.toLowerCase()
    return lower === 'host' ? keepsHost : isSameHost || !credentials.has(lower)
  })
  return {
    url,
    method: keepsBody ? exchange.method : 'GET',
    headers: Object.fromEntries(headers),
    body: keepsBody ? exchange.body : undefined,
  }
}

async function request({ url, method, headers, body }: Exchange, definition: CheckDefinition, signal: AbortSignal): Promise<Answer> {
  if (url.protocol !== 'http:' && url.protocol !== 'https:') throw new Error(`unsupported protocol scheme "${url.protocol.slice(0, -1)}"`)
  const hostname = await permittedHost(definition, hostOfUrl(url), signal)
  return new Promise((resolve, reject) => {
    const options: https.RequestOptions = {
      method,
      hostname,
      // Node derives the TLS server name from the Host header.
      headers: { Host: url.host, 'User-Agent': 'Consul Health Check', Accept: 'text/plain, text/*, */*', ...singly(headers) },
      agent: httpAgent(url.protocol === 'https:'),
      // Health endpoints may be shell scripts. Lenient parsing is safe here: the connection has one response, which is not forwarded.
      insecureHTTPParser: true,
      maxHeaderSize,
      signal,
      ...(url.protocol === 'https:' ? tlsOptions(definition) : {}),
    }
    let received: http.IncomingMessage | undefined
    const sent = ownRequest({ ...urlToHttpOptions(url), ...options }, response => {
      received = response
      readTail(response, definition.outputMaxSize || defaultOutputSize).then(
        text =>
          resolve({
            status: response.statusCode ?? 0,
            statusText: response.statusMessage ?? '',
            location: response.headers.location,
            body: text,
          }),
        reject,
      )
    })
    sent.on('error', error => {
      // Ignore errors that are caused by bytes after a complete response.
      if (!received?.complete) reject(error)
    })
    sent.end(body)
  })
}

/** Node accepts lists only for repeatable headers, which Host is not. */
function singly(headers: Record<string, string[]>): Record<string, string | string[]> {
  return Object.fromEntries(Object.entries(headers).map(([name, values]) => [name, values.length === 1 ? values[0]! : values]))
}

/** Returns the last bytes of a body and discards the rest. */
async function readTail(response: http.IncomingMessage, limit: number): Promise<string> {
  let tail = Buffer.alloc(0)
  for await (const chunk of response as AsyncIterable<Buffer>) {
    tail = chunk.length >= limit ? Buffer.from(chunk.subarray(chunk.length - limit)) : Buffer.concat([tail, chunk])
    if (tail.length > limit) tail = tail.subarray(tail.length - limit)
  }
  return tail.toString('utf8')
}
