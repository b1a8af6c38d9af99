/** A caller for each protocol. It makes one call at a time, and fails if a response is not the expected one. */
import { once } from 'node:events'
import { Agent, request as httpRequest } from 'node:http'
import { connect as connectHttp2, type ClientHttp2Session } from 'node:http2'
import { connect, type Socket } from 'node:net'
import type { Duplex, Readable } from 'node:stream'
import { BodyCheck, bodyOf, writeParts } from './bodies.ts'
import { callers, type Kind } from './kinds.ts'

export interface Caller {
  call(number: number): Promise<void>
  close(): void
}

/** The callers of gRPC share one connection, and the others have one each. */
export function openCallers(kind: Kind, port: number): Promise<Caller[]> {
  // The streams of a session report its errors.
  const session = kind.protocol === 'grpc' && connectHttp2(`http://127.0.0.1:${port}`, { maxSessionMemory: 100 }).on('error', () => {})
  async function open(caller: number): Promise<Caller> {
    if (session && kind.response) return grpcCaller(kind, caller, session)
    if (session)
      return echoCaller(
        kind,
        caller,
        session.request(grpcHeaders(pathOf(kind, caller))).once('close', () => session.close()),
      )
    if (kind.protocol === 'tcp') return echoCaller(kind, caller, connect({ host: '127.0.0.1', port, noDelay: true }))
    return kind.response ? httpCaller(kind, caller, port) : echoCaller(kind, caller, await upgraded(port))
  }
  return Promise.all(Array.from({ length: callers }, (_, caller) => open(caller)))
}

const pathOf = (kind: Kind, caller: number, call = 0) => `/${kind.name}/${caller}${kind.hasNewUrls ? `/products/${call}?page=${call}` : ''}`

async function expectBody(response: Readable, status: number | undefined, expected: Buffer): Promise<void> {
  if (status !== 200) throw new Error(`a call got the status ${status}`)
  const check = new BodyCheck(expected)
  await once(response.on('data', check.add), 'end')
  if (!check.isComplete) throw new Error('a call got a wrong body')
}

function httpCaller(kind: Kind, caller: number, port: number): Caller {
  const agent = new Agent({ keepAlive: true })
  const { parts, bytes } = kind.request
  const method = parts > 0 ? 'POST' : 'GET'
  return {
    async call(number) {
      const headers = { ...kind.headers?.(number), ...(parts === 1 && { 'content-length': bytes }) }
      const request = httpRequest({ agent, host: '127.0.0.1', port, method, path: pathOf(kind, caller, number), headers })
      void writeParts(request, bodyOf(caller, kind.request), kind.request).then(() => request.end())
      const [response] = (await once(request, 'response')) as [Readable & { statusCode: number }]
      await expectBody(response, response.statusCode, bodyOf(caller, kind.response!))
    },
    close: () => agent.destroy(),
  }
}

const grpcHeaders = (path: string) => ({ ':method': 'POST', ':path': path, 'content-type': 'application/grpc', te: 'trailers' })

function grpcCaller(kind: Kind, caller: number, session: ClientHttp2Session): Caller {
  return {
    async call(number) {
      const stream = session.request({ ...grpcHeaders(pathOf(kind, caller)), ...kind.headers?.(number) })
      const [headers] = (await once(stream.end(bodyOf(caller, kind.request)), 'response')) as [{ ':status': number }]
      await expectBody(stream, headers[':status'], bodyOf(caller, kind.response!))
    },
    close: () => session.close(),
  }
}

async function upgraded(port: number): Promise<Duplex> {
  const request = httpRequest({ agent: false, host: '127.0.0.1', port, headers: { connection: 'upgrade', upgrade: 'websocket' } })
  const [, socket] = (await once(request.end(), 'upgrade')) as [unknown, Socket]
  return socket.setNoDelay()
}

function echoCaller(kind: Kind, caller: number, stream: Duplex): Caller {
  const body = bodyOf(caller, kind.request)
  let check = new BodyCheck(body)
  let echo: PromiseWithResolvers<void> | undefined
  stream.on('error', error => echo?.reject(error)).on('close', () => echo?.reject(new Error('a stream was closed')))
  stream.on('data', (bytes: Buffer) => {
    check.add(bytes)
    if (check.isWrong) echo?.reject(new Error('a call got a wrong echo'))
    else if (check.isComplete) echo?.resolve()
  })
  return {
    call() {
      check = new BodyCheck(body)
      echo = Promise.withResolvers()
      stream.write(body)
      return echo.promise
    },
    close: () => stream.end(),
  }
}
