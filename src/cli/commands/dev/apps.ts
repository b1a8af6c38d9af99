/** The two apps of `isthmus dev`: api describes the request that it received, web calls api through its sidecar's local port. */
import { createServer, type Server } from 'node:http'

export interface App {
  port: number
  close(): Promise<void>
}

/** Responds in JSON with the path and the SPIFFE id of the caller, which the sidecar puts into a header. */
export function startApi(port: number): Promise<App> {
  return listen(
    createServer((incoming, outgoing) => {
      const caller = /;URI=([^;,]+)/.exec(String(incoming.headers['x-forwarded-client-cert'] ?? ''))?.[1]
      outgoing.setHeader('content-type', 'application/json')
      outgoing.end(`${JSON.stringify({ app: 'api', method: incoming.method, path: incoming.url, caller: caller ?? null })}\n`)
    }),
    port,
  )
}

/** Responds with the status and text of the response to its call of api. */
export function startWeb(port: number, apiPort: number): Promise<App> {
  return listen(
    createServer((incoming, outgoing) => {
      fetch(`http://127.0.0.1:${apiPort}${incoming.url ?? '/'}`, { method: incoming.method, signal: AbortSignal.timeout(5000) })
        .then(async answer => ({ status: answer.status, text: (await answer.text()).trim() }))
        .catch((error: unknown) => ({ status: 502, text: String(error) }))
        .then(
          answer => {
            outgoing.writeHead(answer.status, { 'content-type': 'text/plain' })
            outgoing.end(`web asked api and got ${answer.status}: ${answer.text}\n`)
          },
          () => outgoing.destroy(),
        )
    }),
    port,
  )
}

async function listen(server: Server, port: number): Promise<App> {
  await new Promise<void>((resolve, reject) => {
    server.once('error', reject)
    server.listen(port, '127.0.0.1', resolve)
  })
  return {
    port: (server.address() as { port: number }).port,
    async close() {
      server.closeAllConnections()
      await new Promise(resolve => server.close(resolve))
    },
  }
}
