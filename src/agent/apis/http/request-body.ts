/** Reads the body of a request as a whole, up to the limit of its route. */
import type { IncomingMessage } from 'node:http'
import { MeshError } from '../../../lib/errors.ts'
import { type ChangeableLimits, httpLimits } from './limits.ts'
import type { RouteInfo } from './route.ts'

/** The configuration keys of these limits, which are anchors in Consul's documentation. */
const limitKeys = { kvValueBytes: 'kv_max_value_size', txnBytes: 'txn_max_req_len' } as const

export function readBody(request: IncomingMessage, route: RouteInfo, limits: ChangeableLimits): Promise<Buffer> {
  const named = route.bodyLimit
  const limit = typeof named === 'string' ? limits[named] : (named ?? httpLimits.bodyBytes)
  const help =
    typeof named === 'string' ? `See https://www.consul.io/docs/agent/config/config-files#${limitKeys[named]}.` : 'Send less at a time.'
  const tooLarge = (size: number) => new MeshError('too-large', `Request body(${size} bytes) too large, max size: ${limit} bytes. ${help}`)
  const declared = Number(request.headers['content-length'] ?? 0)
  if (declared > limit) return Promise.reject(tooLarge(declared))
  return new Promise((resolve, reject) => {
    const chunks: Buffer[] = []
    let size = 0
    request.on('data', (chunk: Buffer) => {
      size += chunk.length
      if (size <= limit) return void chunks.push(chunk)
      request.removeAllListeners('data')
      request.pause()
      reject(tooLarge(size))
    })
    request.once('end', () => resolve(Buffer.concat(chunks)))
    request.once('error', reject)
    // `close` also fires after complete requests. Creating an error for each would measurably slow writes.
    request.once('close', () => void (request.complete || reject(new MeshError('bad-request', 'the request body ended early'))))
  })
}
