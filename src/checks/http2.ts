/** Checks over HTTP/2: H2PING passes when a ping is answered; gRPC uses the standard health service. */
import http2, { type ClientHttp2Session } from 'node:http2'
import { messageOf } from '../lib/errors.ts'
import { decodeGrpcMessage, grpcCodeName, grpcFrame } from '../lib/net/grpc.ts'
import type { CheckDefinition } from '../mesh/catalog/check.ts'
import { dial, tlsOptions, withDeadline } from './connect.ts'
import { failure, type Outcome } from './poll.ts'

export function checkH2Ping(definition: CheckDefinition, stop: AbortSignal): Promise<Outcome> {
  const { h2ping: address = '', h2pingUseTls = true } = definition
  return withDeadline(definition, stop, async over => {
    try {
      await overHttp2(definition, { address, secure: h2pingUseTls, over }, ping)
      return { status: 'passing', output: 'HTTP2 ping was successful' }
    } catch (error) {
      return failure(`HTTP2 ping failed: ${messageOf(error)}`, error)
    }
  })
}

/** `host:port` checks the whole server, `host:port/service` one service of it. */
export function checkGrpc(definition: CheckDefinition, stop: AbortSignal): Promise<Outcome> {
  const { grpc: target = '', grpcUseTls = false } = definition
  const slash = target.indexOf('/')
  const [address, service] = slash < 0 ? [target, ''] : [target.slice(0, slash), target.slice(slash + 1)]
  return withDeadline(definition, stop, async over => {
    try {
      const status = await overHttp2(definition, { address, secure: grpcUseTls, over }, session => askHealth(session, address, service))
      if (status === 'SERVING') return { status: 'passing', output: `gRPC check ${target}: success` }
      return { status: 'critical', output: `gRPC ${target} serving status: ${status}` }
    } catch (error) {
      return failure(`gRPC check ${target}: ${messageOf(error)}`, error)
    }
  })
}

interface Connection {
  address: string
  secure: boolean
  over: AbortSignal
}

/** Opens a connection for a single check. */
async function overHttp2<T>(
  definition: CheckDefinition,
  connection: Connection,
  ask: (session: ClientHttp2Session) => Promise<T>,
): Promise<T> {
  const { address, secure, over } = connection
  const socket = await dial(definition, address, secure ? { ...tlsOptions(definition), ALPNProtocols: ['h2'] } : undefined, over)
  // The socket is open already; the address, which may have no host (`:9090`), is not parsed as a URL.
  const session = http2.connect(`${secure ? 'https' : 'http'}://localhost`, { createConnection: () => socket })
  const broken = new Promise<never>((_, reject) => {
    session.on('error', reject)
    session.once('close', () => reject(new Error('the connection was closed')))
    over.addEventListener('abort', () => reject(new Error('context deadline exceeded')), { once: true })
  })
  // `broken` also rejects after the response, when nothing awaits it any more.
  broken.catch(() => {})
  try {
    return await Promise.race([ask(session), broken])
  } finally {
    session.destroy()
    socket.destroy()
  }
}

function ping(session: ClientHttp2Session): Promise<void> {
  return new Promise((resolve, reject) => {
    session.ping(error => (error ? reject(error) : resolve()))
  })
}

/** The values of the status enum in grpc.health.v1.HealthCheckResponse, by number. */
const servingStatuses = ['UNKNOWN', 'SERVING', 'NOT_SERVING', 'SERVICE_UNKNOWN']
const maxAnswerBytes = 4096

function askHealth(session: ClientHttp2Session, authority: string, service: string): Promise<string> {
  return new Promise((resolve, reject) => {
    const stream = session.request({
      ':method': 'POST',
      ':path': '/grpc.health.v1.Health/Check',
      ':authority': authority.startsWith(':') ? `localhost${authority}` : authority,
      'content-type': 'application/grpc',
      te: 'trailers',
    })
    let answer = Buffer.alloc(0)
    let headers: Record<string, unknown> = {}
    stream.on('response', received => (headers = received))
    stream.on('trailers', trailers => (headers = { ...headers, ...trailers }))
    stream.on('data', (chunk: Buffer) => {
      if (answer.length < maxAnswerBytes) answer = Buffer.concat([answer, chunk])
    })
    stream.on('error', reject)
    stream.on('end', () => {
      const { ':status': status, 'grpc-status': code, 'grpc-message': message = '' } = headers
      if (status !== 200) reject(new Error(`unexpected HTTP status code received from server: ${String(status)}`))
      else if (code !== '0') reject(new Error(`rpc error: code = ${grpcCodeName(code)} desc = ${decodeGrpcMessage(String(message))}`))
      else resolve(servingStatuses[statusOf(answer)] ?? 'UNKNOWN')
    })
    stream.end(healthRequest(service))
  })
}

/** A gRPC message whose first field is the service. */
function healthRequest(service: string): Buffer {
  const name = Buffer.from(service)
  return grpcFrame(name.length === 0 ? name : Buffer.concat([Buffer.from([0x0a, ...varint(name.length)]), name]))
}

function varint(value: number): number[] {
  return value < 0x80 ? [value] : [(value & 0x7f) | 0x80, ...varint(value >>> 7)]
}

/** Reads the first field, an enum below 128. An empty message means 0. */
function statusOf(answer: Buffer): number {
  return answer.length >= 7 && answer[5] === 0x08 ? answer[6]! : 0
}
