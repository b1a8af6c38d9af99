/**
 * Ends a response that is sent before the whole request was read. Node closes such a connection with data unread, which resets it, and the
 * client may lose the response: it sees a broken pipe and tries again.
 */
import type { IncomingMessage, ServerResponse } from 'node:http'

/**
 * Sends the last part of the response at once, and half-closes the connection if the response has `Connection: close`. The rest of the
 * request is read and discarded before the connection is fully closed; `requestTimeout` limits that.
 */
export function endAnswer(request: IncomingMessage, response: ServerResponse, body: Buffer | string = ''): void {
  if (!hasBody(request) || request.complete || request.destroyed) return void response.end(body)
  response.flushHeaders()
  if (body.length > 0) response.write(body)
  const { socket } = response
  if (socket && response.getHeader('Connection') === 'close') {
    socket.end()
    request.once('close', () => socket.destroy())
  } else {
    request.once('close', () => response.end())
  }
  // Drain the request if its handler has stopped reading. A handler that forwards the body still reads it, at its own speed.
  if (request.listenerCount('data') === 0) request.resume()
}

export function hasBody({ headers }: IncomingMessage): boolean {
  return headers['transfer-encoding'] !== undefined || Number(headers['content-length'] ?? 0) > 0
}
