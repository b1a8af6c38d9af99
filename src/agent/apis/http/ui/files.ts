/** Serves the files of the web UI. They hold no data of the cluster, so they need no token. The build makes them, already compressed. */
import { existsSync, readdirSync, readFileSync } from 'node:fs'
import type { IncomingMessage } from 'node:http'
import { extname } from 'node:path'
import { gunzipSync } from 'node:zlib'
import { blockedViews } from '../../../../wire/views/ui-views.ts'
import { acceptsGzip, bytes, empty, text, type Reply } from '../reply.ts'

const contentTypes: Record<string, string> = {
  '.js': 'text/javascript; charset=utf-8',
  '.css': 'text/css; charset=utf-8',
  '.svg': 'image/svg+xml',
  '.woff2': 'font/woff2',
}

const securityHeaders = {
  'Content-Security-Policy': [
    "default-src 'none'",
    ...['script', 'style', 'img', 'font', 'connect', 'worker'].map(kind => `${kind}-src 'self'`),
    ...['base-uri', 'form-action', 'frame-ancestors'].map(directive => `${directive} 'none'`),
    "require-trusted-types-for 'script'",
    'trusted-types worker',
  ].join('; '),
  'X-Content-Type-Options': 'nosniff',
  'Referrer-Policy': 'same-origin',
  'Cross-Origin-Resource-Policy': 'same-origin',
}

export class UiFiles {
  readonly #path: string
  readonly #blocked: string
  #files: ReadonlyMap<string, Buffer> | undefined

  /** `path` begins and ends with a slash. */
  constructor(path: string, blockEndpoints: readonly string[]) {
    this.#path = path
    this.#blocked = blockedViews(blockEndpoints).join(' ')
  }

  serves(path: string): boolean {
    return path === '/' || `${path}/`.startsWith(this.#path)
  }

  /** `common` are the headers that the operator has configured for all responses. */
  reply(request: IncomingMessage, path: string, common: Record<string, string>): Reply {
    const reply = this.#find(request, path)
    return { ...reply, headers: { ...common, ...reply.headers } }
  }

  #find(request: IncomingMessage, path: string): Reply {
    if (request.method !== 'GET' && request.method !== 'HEAD')
      return text(`method ${request.method} not allowed`, 405, { Allow: 'GET,HEAD' })
    const files = (this.#files ??= readFiles())
    if (!files) return text('the files of the web UI are missing: dist/bin/ui of the package isthmus; install the package again', 500)
    if (path === this.#path) {
      const page = gunzipSync(files.get('index.html')!)
        .toString()
        .replace('%blocked%', this.#blocked)
        .replace('%path%', () => encodeURI(this.#path))
      return bytes(page, 'text/html; charset=utf-8', { ...securityHeaders, 'Cache-Control': 'no-cache' })
    }
    const name = path.slice(this.#path.length)
    const packed = name === 'index.html' ? undefined : files.get(name)
    const type = contentTypes[extname(name)]
    // Other paths, such as bookmarks of Consul's UI, lead to the first page.
    // The address is relative, because a reverse proxy may have put a prefix before the path.
    const first = `.${'/..'.repeat(path.split('/').length - 2)}${this.#path}`
    if (!packed) return type ? text('no such file of the web UI; reload the page', 404) : empty({ Location: first }, 302)
    // Files of these types have a content hash in their names, so they can be cached forever.
    const headers = { ...securityHeaders, 'Cache-Control': type ? 'max-age=31536000, immutable' : 'no-cache' }
    const [body, encoding] = acceptsGzip(request) ? [packed, { 'Content-Encoding': 'gzip' }] : [gunzipSync(packed), {}]
    return bytes(body, type ?? 'text/plain; charset=utf-8', { ...headers, ...encoding })
  }
}

/** Reads all files at once, so that they stay consistent even if the package is replaced later. */
function readFiles(): Map<string, Buffer> | undefined {
  // The first path applies in the bundled program, the second in the unbundled library.
  const folders = ['../ui/', '../../../../../bin/ui/'].map(each => new URL(each, import.meta.url))
  const folder = folders.find(each => existsSync(new URL('index.html.gz', each)))
  try {
    return folder && new Map(readdirSync(folder).map(name => [name.slice(0, -'.gz'.length), readFileSync(new URL(name, folder))]))
  } catch {
    return undefined
  }
}
