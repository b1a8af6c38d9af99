/** The kinds of call. gRPC and WebSocket messages are opaque bytes, as they are to a proxy. */
import type { Protocol } from '../pair.ts'
import type { Shape } from './bodies.ts'

export const callers = 8

export interface Kind {
  name: string
  what: string
  protocol: Protocol
  request: Shape
  /** Undefined if each caller keeps one stream open, on which the app echoes the request. */
  response?: Shape
  /** Returns further request headers for the call with this number. */
  headers?: (call: number) => Record<string, string>
  hasNewUrls?: boolean
}

const whole = (bytes: number): Shape => ({ parts: 1, bytes })
const none: Shape = { parts: 0, bytes: 0 }

const browserHeaders = {
  'user-agent': 'Mozilla/5.0 (X11; Linux x86_64) AppleWebKit/537.36 (KHTML, like Gecko) Chrome/140.0.0.0 Safari/537.36',
  accept: 'text/html,application/xhtml+xml,application/xml;q=0.9,image/avif,image/webp,*/*;q=0.8',
  'accept-encoding': 'gzip, deflate, br, zstd',
  'accept-language': 'en-US,en;q=0.9',
  'cache-control': 'max-age=0',
  cookie: Array.from({ length: 30 }, (_, i) => `cookie${i}=${String(i % 10).repeat(90)}`).join('; '),
  priority: 'u=0, i',
  referer: 'https://shop.example/products',
  'sec-ch-ua': '"Chromium";v="140", "Not=A?Brand";v="24"',
  'sec-ch-ua-mobile': '?0',
  'sec-ch-ua-platform': '"Linux"',
  'upgrade-insecure-requests': '1',
  'x-requested-with': 'XMLHttpRequest',
}

const token = `Bearer ${'eyJzdWIiOiJ3ZWIifQ'.repeat(40)}`

function metadataOf(call: number): Record<string, string> {
  const id = call.toString(16).padStart(16, 'a')
  return { authorization: token, traceparent: `00-${id}${id}-${id}-00`, 'x-request-id': `${id}${id}`, 'grpc-timeout': '30S' }
}

export const kinds: readonly Kind[] = [
  { name: 'small', what: 'GET of 64 bytes', protocol: 'http', request: none, response: whole(64) },
  {
    name: 'browser',
    what: 'GET with 15 headers, 3 KB of cookies and a new URL',
    protocol: 'http',
    request: none,
    response: whole(64),
    headers: () => browserHeaders,
    hasNewUrls: true,
  },
  { name: 'post-16k', what: 'POST of 16 KiB', protocol: 'http', request: whole(16 * 1024), response: whole(64) },
  { name: 'get-100k', what: 'GET of 100 KB', protocol: 'http', request: none, response: whole(100_000) },
  { name: 'chunked-upload', what: 'POST of 32 parts of 1 KiB', protocol: 'http', request: { parts: 32, bytes: 1024 }, response: whole(64) },
  { name: 'events', what: 'GET of 50 parts of 100 bytes', protocol: 'http', request: none, response: { parts: 50, bytes: 100 } },
  { name: 'websocket', what: 'echo of 100 bytes on a WebSocket', protocol: 'http', request: whole(100) },
  {
    name: 'grpc-metadata',
    what: 'unary call with a token and trace ids',
    protocol: 'grpc',
    request: whole(100),
    response: whole(100),
    headers: metadataOf,
  },
  {
    name: 'grpc-server-stream',
    what: '50 messages of 100 bytes',
    protocol: 'grpc',
    request: whole(100),
    response: { parts: 50, bytes: 100 },
  },
  { name: 'grpc-both-ways', what: 'echo of 100 bytes on a stream', protocol: 'grpc', request: whole(100) },
  { name: 'grpc-500k', what: 'unary call with 500 KB each way', protocol: 'grpc', request: whole(500_000), response: whole(500_000) },
  { name: 'tcp-100', what: 'echo of 100 bytes', protocol: 'tcp', request: whole(100) },
  { name: 'tcp-8k', what: 'echo of 8 KiB', protocol: 'tcp', request: whole(8 * 1024) },
  { name: 'tcp-1m', what: 'echo of 1 MiB', protocol: 'tcp', request: whole(1024 * 1024) },
]

/** A call's path is `/KIND/CALLER`. */
export function callAt(path: string): { kind: Kind; caller: number } {
  const [, name, caller] = path.split(/[/?]/)
  const kind = kinds.find(each => each.name === name)
  if (!kind) throw new Error(`no kind of call has the path ${path}`)
  return { kind, caller: Number(caller) }
}
