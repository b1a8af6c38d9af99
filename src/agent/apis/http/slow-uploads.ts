/** Exempts uploads from `requestTimeout` while they make progress: a backup takes minutes over a slow link. */
import type { IncomingMessage, ServerResponse } from 'node:http'
import type { Duplex } from 'node:stream'

const uploads = new WeakMap<Duplex, ServerResponse>()

export function allowSlowUpload(request: IncomingMessage, response: ServerResponse): void {
  uploads.set(request.socket, response)
}

/**
 * Call this on a server's `clientError`. Returns true if the error is the request timeout of an upload that has not been refused; an idle
 * timeout then applies instead.
 */
export function continuesUpload(error: NodeJS.ErrnoException, connection: Duplex, idleMs: number): boolean {
  const response = uploads.get(connection)
  if (error.code !== 'ERR_HTTP_REQUEST_TIMEOUT' || !response || response.headersSent || response.req.complete) return false
  response.setTimeout(idleMs, () => response.req.complete || connection.destroy())
  return true
}
