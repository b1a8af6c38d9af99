/** Requests that verify a login: for the keys of an identity provider, or a token review by Kubernetes. No redirects; time and size are limited. */
import { request as httpRequest } from 'node:http'
import { request as httpsRequest } from 'node:https'
import { httpAgent } from '../../lib/dial/http-agent.ts'
import { MeshError, messageOf } from '../../lib/errors.ts'

const timeoutMs = 10_000
const maxBytes = 1024 * 1024

export interface IdentityRequest {
  /** CA of the server in PEM. Default: the public CAs that Node knows. */
  ca?: string
  /** Token that authenticates the agent. */
  bearer?: string
  /** Sent as JSON in a POST. */
  body?: unknown
}

/** Returns the JSON of a 2xx response. Errors name the URL and never what was sent. */
export async function askIdentity(url: string, { ca, bearer, body }: IdentityRequest = {}): Promise<unknown> {
  const failed = (why: string, cause?: unknown) => new MeshError('unavailable', `cannot ask ${shownUrl(url)}: ${why}`, { cause })
  if (!URL.canParse(url) || !/^https?:$/.test(new URL(url).protocol)) throw failed('it is no URL of http or https')
  const payload = body === undefined ? undefined : JSON.stringify(body)
  const options = {
    method: payload === undefined ? 'GET' : 'POST',
    agent: httpAgent(url.startsWith('https:')),
    signal: AbortSignal.timeout(timeoutMs),
    headers: {
      Accept: 'application/json',
      ...(bearer !== undefined && { Authorization: `Bearer ${bearer}` }),
      ...(payload !== undefined && { 'Content-Type': 'application/json', 'Content-Length': Buffer.byteLength(payload) }),
    },
    ...(ca !== undefined && ca !== '' && { ca }),
  } as const
  try {
    const { status, text } = await new Promise<{ status: number; text: string }>((resolve, reject) => {
      const request = (url.startsWith('https:') ? httpsRequest : httpRequest)(url, options, response => {
        const chunks: Buffer[] = []
        let size = 0
        response.on('data', (chunk: Buffer) => {
          size += chunk.length
          if (size > maxBytes) response.destroy(new Error(`the answer is longer than ${maxBytes} bytes`))
          else chunks.push(chunk)
        })
        response.on('error', reject)
        response.on('end', () => resolve({ status: response.statusCode ?? 0, text: Buffer.concat(chunks).toString() }))
      })
      request.on('error', reject)
      request.end(payload)
    })
    if (status < 200 || status > 299) throw new Error(`it answered ${status}`)
    return JSON.parse(text) as unknown
  } catch (error) {
    throw failed(messageOf(error), error)
  }
}

/** Without a password and a query, which may be secrets. */
function shownUrl(url: string): string {
  if (!URL.canParse(url)) return 'the identity provider'
  const { protocol, host, pathname } = new URL(url)
  return `${protocol}//${host}${pathname}`
}
