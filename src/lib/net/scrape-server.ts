/** An unauthenticated HTTP server that has only /metrics. */
import { createServer, type Server } from 'node:http'
import { metricsType } from '../metrics.ts'
import { keepNewConnections } from './http-closing.ts'

/** The response is cached for this long, so that other hosts cannot keep the process busy by scraping. */
const sameTextMs = 250

export function scrapeServer(render: () => Promise<string>): Server {
  let text: Promise<string> | undefined
  const server = createServer({ requestTimeout: 10_000, headersTimeout: 5000, maxHeaderSize: 16_384 }, ({ method, url }, response) => {
    const send = (status: number, type: string, body: string) =>
      void response.writeHead(status, { 'content-type': type, 'x-content-type-options': 'nosniff' }).end(body)
    if (method !== 'GET' && method !== 'HEAD') return send(405, 'text/plain', 'only GET\n')
    if (url?.split('?', 1)[0] !== '/metrics') return send(404, 'text/plain', 'only /metrics\n')
    text ??= render().finally(() => setTimeout(() => (text = undefined), sameTextMs).unref())
    text.then(
      body => send(200, metricsType, body),
      (error: Error) => response.destroy(error),
    )
  })
  server.maxConnections = 64
  return keepNewConnections(server.setTimeout(30_000))
}
