/**
 * Calls this agent's HTTP API over a connection in memory. Each step of `apply` is thus authorized, audited and, on a client agent, relayed
 * like a request of its caller.
 */
import { once } from 'node:events'
import type { IncomingMessage, OutgoingHttpHeaders } from 'node:http'
import type { Duplex } from 'node:stream'
import { text } from 'node:stream/consumers'
import { ownRequest } from '../../../lib/dial/http-agent.ts'
import { MeshError, readErrorHeaders, refusalCodes } from '../../../lib/errors.ts'
import type { Origin } from '../../../lib/net/origin.ts'
import { socketPair } from '../../../lib/net/socket-pair.ts'
import { type Claims, claimHeaders } from '../../../wire/views/audit.ts'
import type { Method, RequestPath, RequestOf, ResponseOf } from '../../../wire/api/api.ts'

/** `claims` tell which file causes the request. Throws a `MeshError` for an error status, with the code `unavailable` unless it is a refusal. */
export type OwnApi = <M extends Method, Path extends RequestPath<M>>(
  method: M,
  path: Path,
  body?: RequestOf<M, Path>,
  claims?: Claims,
) => Promise<ResponseOf<M, Path>>

export type ServeApi = (connection: Duplex, origin: Origin) => void

/** The operations have shorter limits of their own. This one covers a server that stops answering a relayed request. */
const timeoutMs = 120_000

export function ownApi(serve: ServeApi, caller: { token: string; origin: Origin; headers?: OutgoingHttpHeaders }): OwnApi {
  return async (method, path, body, claims) => {
    const [ours, theirs] = socketPair()
    serve(theirs, caller.origin)
    const payload = body ? JSON.stringify(body) : ''
    const headers = {
      ...caller.headers,
      ...claimHeaders(claims),
      ...(caller.token && { 'x-consul-token': caller.token }),
      host: 'localhost',
      'content-length': Buffer.byteLength(payload),
    }
    const request = ownRequest({ method, path, headers, createConnection: () => ours, timeout: timeoutMs })
    request.on('timeout', () => request.destroy(new Error(`no answer within ${timeoutMs / 1000}s`))).on('error', () => {})
    const [response] = (await once(request.end(payload), 'response')) as [IncomingMessage]
    const [status, reply] = [response.statusCode!, await text(response)]
    if (status === 200) return JSON.parse(reply)
    const code = status === 404 ? 'not-found' : (refusalCodes[status] ?? 'unavailable')
    throw new MeshError(code, reply.trim(), readErrorHeaders(response.headers))
  }
}
