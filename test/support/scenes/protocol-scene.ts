/**
 * A sidecar of `web` with an upstream `api` of protocol http, http2 or grpc, configured by config entries as an agent would do, and three servers with valid
 * certificates. Tests set the responses. gRPC statuses are reported as the corresponding HTTP statuses.
 */
import { connect as connectHttp2, createSecureServer, type ServerHttp2Stream } from 'node:http2'
import { createServer as createHttps, type Server as HttpsServer } from 'node:https'
import { request as requestHttp, type IncomingHttpHeaders } from 'node:http'
import type { AddressInfo, Socket } from 'node:net'
import type { Readable } from 'node:stream'
import type { Test } from 'tap'
import { resourcesFor } from '../../../src/agent/mesh/snapshots/snapshots.ts'
import { silentLogger } from '../../../src/lib/log.ts'
import { names, type Resource } from '../../../src/mesh/snapshot/snapshot.ts'
import { startSidecar } from '../sidecars.ts'
import { World } from '../../agent/mesh/snapshots/world.ts'
import { AgentStandIn } from '../agent-stand-in.ts'
import { entryOf } from '../chain-entries.ts'
import { Mint } from '../mint.ts'
import { call, eastDomain, sidecarSelf, until } from './proxy-scene.ts'

export const protocols = ['http', 'http2', 'grpc'] as const
export type Protocol = (typeof protocols)[number]

/** The response status; or no response, a broken connection, or a good response that is reset after its head. */
export type Behaviour = number | 'silence' | 'break' | 'cut'

export interface TestServer {
  port: number
  service: string
  /** The received requests. A body may arrive after its response was sent. */
  seen: { path: string; headers: IncomingHttpHeaders; body: string }[]
  sockets: Set<Socket>
  behave: (path: string, nth: number) => Behaviour
  /** Refuses new connections and breaks existing ones. */
  stop: () => void
}

export interface Answer {
  status: number
  headers: IncomingHttpHeaders
  /** Port of the server. */
  body: string
}

const grpcOf: Record<number, number> = { 200: 0, 500: 13, 503: 14, 504: 4 }
const fromGrpc: Record<string, number> = { 0: 200, 2: 500, 4: 504, 12: 404, 13: 500, 14: 503 }

export interface ProtocolScene {
  /** Port of the upstream for the application `web`. */
  port: number
  servers: TestServer[]
  /** With a body, the request is a POST. A gRPC call always has one. */
  ask: (path?: string, headers?: Record<string, string>, body?: string) => Promise<Answer>
  /** Sends several requests one after another. */
  askAll: (count: number, path?: string, headers?: Record<string, string>, body?: string) => Promise<Answer[]>
  metric: (name: string, labels?: string) => Promise<number>
}

/** `others` are further services with one server each. */
export async function startProtocolScene(
  t: Test,
  protocol: Protocol,
  entries: object[],
  { config, others = [] }: { config?: Record<string, unknown>; others?: string[] } = {},
): Promise<ProtocolScene> {
  const mint = new Mint()
  const root = await mint.root(eastDomain)
  const agent = new AgentStandIn(mint, root)
  await agent.start()
  const world = await World.open()
  const servers: TestServer[] = []
  const closing: (() => void)[] = []
  for (const service of ['api', 'api', 'api', ...others]) {
    const leaf = await mint.leaf(root, { san: `URI:spiffe://${eastDomain}/ns/default/dc/dc1/svc/${service}` })
    const { server, close } = await startServer(protocol, service, { cert: leaf.certPem, key: leaf.keyPem })
    servers.push(server)
    closing.push(close)
    const id = `${service}-${server.port}`
    await world.service({ id, service })
    const proxy = { mode: '', meshGateway: {}, expose: {}, destinationServiceName: service, destinationServiceId: id }
    await world.service({
      id: `${id}-proxy`,
      service: `${service}-proxy`,
      kind: 'connect-proxy',
      address: '127.0.0.1',
      port: server.port,
      proxy,
    })
  }
  const upstream = { destinationType: 'service', destinationName: 'api', localBindPort: 1, meshGateway: {}, config }
  await world.meshService('web', { upstreams: [upstream] })
  await world.entry(entryOf({ Kind: 'proxy-defaults', Config: { protocol } }))
  for (const entry of entries) await world.entry(entryOf(entry))
  const proxyId = 'web-sidecar-proxy'
  const roots = { trustDomain: eastDomain, peer: '', exportedPartition: '', pems: [root.certPem] }
  agent.tell(proxyId, [
    ...resourcesFor(proxyId, world.context).reading.value.map(heard),
    ['self', proxyId, sidecarSelf('east', 'web', 'tcp', 1)],
    ['roots', names.localRoots, roots],
  ])
  const web = await startSidecar({ proxyId, agent: { url: agent.url }, admin: { host: '127.0.0.1', port: 0 }, logger: silentLogger() })
  await web.ready()
  await until(() => web.port('api') !== undefined)
  const port = web.port('api')!
  const session = protocol === 'http' ? undefined : connectHttp2(`http://127.0.0.1:${port}`)
  session?.on('error', () => {})
  t.teardown(async () => {
    session?.destroy()
    await web.close()
    for (const close of closing) close()
    await Promise.all([agent.stop(), world.close()])
  })
  const ask: ProtocolScene['ask'] = (path = '/', headers = {}, body) =>
    session === undefined ? askHttp(port, path, headers, body) : askHttp2(session, protocol === 'grpc', path, headers, body)
  return {
    port,
    servers,
    ask,
    askAll: async (count, path, headers, body) => {
      const answers: Answer[] = []
      for (let i = 0; i < count; i += 1) answers.push(await ask(path, headers, body))
      return answers
    },
    metric: async (name, labels = '') => {
      const { body } = await call(web.admin!.port, '/metrics')
      const lines = body.split('\n').filter(each => each.startsWith(`isthmus_proxy_${name}{`) && each.includes(labels))
      return lines.reduce((sum, line) => sum + Number(line.slice(line.lastIndexOf(' '))), 0)
    },
  }
}

/** Listens on any free port. */
function heard({ kind, name, value }: Resource): Parameters<AgentStandIn['tell']>[1][number] {
  const listened = value !== null && 'listen' in value && value.listen !== undefined && kind !== 'self'
  return [kind, name, listened ? { ...value, listen: { address: '127.0.0.1', port: 0 } } : value] as never
}

async function startServer(protocol: Protocol, service: string, tls: { cert: string; key: string }) {
  const one: TestServer = { port: 0, service, seen: [], sockets: new Set(), behave: () => 200, stop: () => {} }
  const server = protocol === 'http' ? httpServer(one, tls) : http2Server(one, tls, protocol === 'grpc')
  server.on('secureConnection', (socket: Socket) => {
    one.sockets.add(socket.on('close', () => one.sockets.delete(socket)).on('error', () => {}))
  })
  await new Promise<void>(done => server.listen(0, '127.0.0.1', done))
  one.port = (server.address() as AddressInfo).port
  const close = () => {
    server.close()
    for (const socket of one.sockets) socket.destroy()
  }
  one.stop = close
  return { server: one, close }
}

function receive(one: TestServer, path: string, headers: IncomingHttpHeaders, stream: Readable): Behaviour {
  const request = { path, headers, body: '' }
  stream.on('data', (bytes: Buffer) => (request.body += bytes.toString()))
  return one.behave(path, one.seen.push(request))
}

function httpServer(one: TestServer, tls: { cert: string; key: string }): HttpsServer {
  return createHttps({ ...tls, ALPNProtocols: ['http/1.1'], keepAliveTimeout: 60_000 }, (request, response) => {
    const how = receive(one, request.url!, request.headers, request)
    if (how === 'break') request.socket.destroy()
    else if (how === 'cut') response.write('part', () => request.socket.end())
    else if (how !== 'silence') response.writeHead(how).end(String(one.port))
  })
}

function http2Server(one: TestServer, tls: { cert: string; key: string }, grpc: boolean) {
  const server = createSecureServer(tls)
  server.on('stream', (stream: ServerHttp2Stream, headers) => {
    stream.on('error', () => {})
    const how = receive(one, headers[':path']!, headers, stream)
    if (how === 'silence') return
    if (how === 'break') stream.session!.destroy()
    else if (how === 'cut') {
      stream.respond({ ':status': 200 })
      stream.write('part', () => stream.destroy(new Error('cut')))
    } else if (!grpc) {
      stream.respond({ ':status': how })
      stream.end(String(one.port))
    } else if (how !== 200) {
      const status = { ':status': 200, 'content-type': 'application/grpc', 'grpc-status': String(grpcOf[how]) }
      stream.respond(status, { endStream: true })
    } else {
      stream.respond({ ':status': 200, 'content-type': 'application/grpc' }, { waitForTrailers: true })
      stream.on('wantTrailers', () => stream.sendTrailers({ 'grpc-status': '0' }))
      stream.end(String(one.port))
    }
  })
  return server
}

function askHttp(port: number, path: string, headers: Record<string, string>, sent?: string): Promise<Answer> {
  const method = sent === undefined ? 'GET' : 'POST'
  return new Promise((resolve, reject) => {
    const request = requestHttp({ host: '127.0.0.1', port, method, path, headers, agent: false }, response => {
      let body = ''
      response.setEncoding('utf8').on('data', (text: string) => (body += text))
      response.on('end', () => resolve({ status: response.statusCode!, headers: response.headers, body }))
      response.on('error', reject)
    })
    request.on('error', reject).end(sent)
  })
}

function askHttp2(
  session: ReturnType<typeof connectHttp2>,
  grpc: boolean,
  path: string,
  more: Record<string, string>,
  sent = grpc ? 'a message' : undefined,
): Promise<Answer> {
  const call = { ':method': sent === undefined ? 'GET' : 'POST', ...(grpc && { 'content-type': 'application/grpc', te: 'trailers' }) }
  return new Promise((resolve, reject) => {
    const stream = session.request({ ':path': path, ...call, ...more }, { endStream: sent === undefined })
    const answer: Answer = { status: 0, headers: {}, body: '' }
    const status = (headers: IncomingHttpHeaders) => {
      const told = headers['grpc-status']
      if (typeof told === 'string') answer.status = fromGrpc[told] ?? -1
    }
    stream.on('response', headers => {
      answer.headers = headers
      answer.status = headers[':status']!
      status(headers)
    })
    stream.on('trailers', status)
    stream.setEncoding('utf8').on('data', (text: string) => (answer.body += text))
    stream.on('end', () => resolve(answer)).on('error', reject)
    if (sent !== undefined) stream.end(sent)
  })
}
