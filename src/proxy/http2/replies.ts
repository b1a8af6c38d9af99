/** Sends local replies: a text, or for gRPC requests the equivalent gRPC status as a trailers-only response, as Envoy does. */
import type { RequestFields } from './fields.ts'
import { grpcStatusFor } from './grpc-status.ts'
import type { Http2Stream } from './wire/stream.ts'

/**
 * Sends a local reply with further fields (names and values in turn). Returns the HTTP status that was sent. Only interim responses may
 * have been sent before.
 */
export function localReply(
  stream: Http2Stream,
  request: RequestFields,
  status: number,
  body: string,
  headers: readonly string[] = [],
): number {
  if (request.grpc) {
    const message = encodeURI(body)
    const fields = ['content-type', 'application/grpc', 'grpc-status', String(grpcStatusFor(status)), 'grpc-message', message]
    stream.sendHeaders([':status', '200', ...fields, ...headers], undefined, true)
    return 200
  }
  const bytes = Buffer.from(body)
  const fields = [...(headers[0] === 'content-type' ? [] : ['content-type', 'text/plain']), 'content-length', String(bytes.length)]
  const bodiless = request.method === 'HEAD'
  stream.sendHeaders([':status', String(status), ...fields, ...headers], undefined, bodiless)
  if (!bodiless) stream.sendData(bytes, true)
  return status
}
