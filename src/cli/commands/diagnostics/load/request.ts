/** Builds the request of `isthmus load` from its flags. It is encoded once, so that sending it is cheap. */
import { createReadStream } from 'node:fs'
import { unescape } from 'node:querystring'
import { messageOf } from '../../../../lib/errors.ts'
import { hostOfUrl } from '../../../../lib/net/address.ts'
import { grpcFrame } from '../../../../lib/net/grpc.ts'
import { readLimited } from '../../../../lib/net/read-limited.ts'
import { UserError } from '../../../../lib/user-error.ts'
import { servedByHeader } from '../../../../mesh/config/header-names.ts'
import { readValue } from '../../../command.ts'
import type { CliContext } from '../../../context.ts'
import type { Target } from './connection.ts'
import { limits, type Flags } from './flags.ts'
import type { Http2Target } from './http2-streams.ts'
import type { Destination } from './destination.ts'

type Field = [name: string, value: string]

const defaultTimeoutMs = 10_000
/** HTTP/2 forbids these headers (RFC 9113, section 8.2.2). */
const connectionHeader = /^(?:connection|keep-alive|proxy-connection|transfer-encoding|upgrade|http2-settings)$/

/** Returns undefined if the request has no body, which differs from an empty one in its default method. */
export async function readBody(flags: Flags, context: CliContext): Promise<Buffer | undefined> {
  const { body, bodyFile, bodyBytes } = flags
  if (bodyBytes) return Buffer.alloc(bodyBytes, 'x')
  // In wrk and autocannon, -d is the duration. That habit must not send POST requests to a real API.
  if (/^\d+[smh]?$/.test(body ?? '') && (flags.method ?? flags.duration ?? flags.requests) === undefined)
    throw new UserError(`-d is the request body. For a duration, write -z ${body}; to send this body, add -X POST`)
  const value = bodyFile === undefined ? body : `@${bodyFile}`
  if (value === undefined) return undefined
  if (!value.startsWith('@') || value === '@-') return readValue(value === '@-' ? '-' : value, context)
  const tooLarge = () => new Error(`it is longer than the maximum of ${limits.bodyBytes / 2 ** 20} MiB`)
  return readLimited(createReadStream(value.slice(1)), limits.bodyBytes, { tooLarge }).catch((error: unknown) => {
    throw new UserError(`Cannot read the body from ${value.slice(1)}: ${messageOf(error)}`)
  })
}

/** The destination's protocol decides unless a flag names one. */
export function targetOf(destination: Destination, flags: Flags, body: Buffer | undefined): Target | Http2Target {
  const { url, given = url, protocol: serviceProtocol } = destination
  const user = flags.user ?? credentialsOf(given)
  const protocol = flags.grpc ? 'grpc' : flags.http2 ? 'http2' : flags.http1 ? 'http' : serviceProtocol
  const isGrpc = protocol === 'grpc'
  if (isGrpc && !/^\/.+\/[^/]+$/.test(url.pathname))
    throw new UserError(
      'A gRPC call needs its method as the path: add /PACKAGE.SERVICE/METHOD to the target. To send plain HTTP, use --http1',
    )
  const method = flags.method ?? (body || isGrpc ? 'POST' : 'GET')
  const content = isGrpc ? grpcFrame(body ?? Buffer.alloc(0)) : (body ?? Buffer.alloc(0))
  const needsLength = !isGrpc && (content.length > 0 || ['POST', 'PUT', 'PATCH'].includes(method))
  const fields = fieldsOf(flags, {
    host: given.host,
    'content-type': flags.contentType ?? (isGrpc ? 'application/grpc' : undefined),
    'content-length': needsLength ? String(content.length) : undefined,
    authorization: user && `Basic ${Buffer.from(user).toString('base64')}`,
    te: isGrpc ? 'trailers' : undefined,
    [servedByHeader]: '?',
  })
  checkFraming(fields, content)
  const path = url.pathname + url.search
  const common = { host: hostOfUrl(url), port: Number(url.port || 80), timeoutMs: flags.timeout ?? defaultTimeoutMs }
  if (isGrpc || protocol === 'http2') {
    if (method === 'CONNECT') throw new UserError('CONNECT is not supported over HTTP/2. Use another method, or --http1')
    const streams = flags.streams ?? (flags.rate === undefined ? 1 : 100)
    return { ...common, headers: { ':method': method, ':path': path, ...http2Headers(fields) }, body: content, isGrpc, streams }
  }
  if (flags.streams !== undefined) throw new UserError('--streams needs --http2 or --grpc. For HTTP/1.1, use --connections')
  const head = [`${method} ${path} HTTP/1.1`, ...fields.map(field => field.join(': ')), '', ''].join('\r\n')
  return { ...common, method, bytes: Buffer.concat([Buffer.from(head), content]) }
}

function credentialsOf({ username, password }: URL): string | undefined {
  return username || password ? `${unescape(username)}:${unescape(password)}` : undefined
}

/** Throws if a header contradicts the body, because the server would then read another request than the one that was given. */
function checkFraming(fields: readonly Field[], content: Buffer): void {
  for (const [name, value] of fields) {
    if (/^transfer-encoding$/i.test(name)) throw new UserError(`The body is sent with its length. Remove the header ${name}`)
    if (/^content-length$/i.test(name) && value !== String(content.length))
      throw new UserError(`The header ${name} says ${value}, but the body has ${content.length} bytes. Remove the header`)
  }
}

/** Returns the fields of --header, after the defaults that they do not replace. */
function fieldsOf({ header = [] }: Flags, defaults: Record<string, string | undefined>): Field[] {
  const given = header.map((line): Field => [line.slice(0, line.indexOf(':')), line.slice(line.indexOf(':') + 1).trim()])
  const names = new Set(given.map(([name]) => name.toLowerCase()))
  return [...Object.entries(defaults).filter((field): field is Field => field[1] !== undefined && !names.has(field[0])), ...given]
}

function http2Headers(fields: readonly Field[]): Record<string, string> {
  const headers = new Map<string, string>()
  for (const [given, text] of fields) {
    const name = given.toLowerCase().replace(/^host$/, ':authority')
    if (connectionHeader.test(name) || (name === 'te' && text !== 'trailers'))
      throw new UserError(`HTTP/2 does not allow the header ${given}. Remove it, or use --http1`)
    // Node sends each character as one byte, and refuses a list for many names.
    const value = Buffer.from(text).toString('latin1')
    headers.set(name, headers.has(name) ? [headers.get(name), value].join(name === 'cookie' ? '; ' : ', ') : value)
  }
  return Object.fromEntries(headers)
}
