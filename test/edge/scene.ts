// A cluster in this process with apps behind sidecars, for ingress and API gateways; and clients in both versions of HTTP.
import { once } from 'node:events'
import { createServer, request, type IncomingHttpHeaders, type IncomingMessage, type Server, type ServerResponse } from 'node:http'
import { connect, createServer as createHttp2Server, type ClientHttp2Session, type OutgoingHttpHeaders } from 'node:http2'
import { createServer as createTcpServer, type AddressInfo, type Server as NetServer } from 'node:net'
import { buffer } from 'node:stream/consumers'
import type { Test } from 'tap'
import { startSidecar } from '../../src/index.ts'
import { Closing } from '../../src/lib/closing.ts'
import { silentLogger } from '../../src/lib/log.ts'
import { startEdgeGateway, type EdgeGatewayOptions } from '../../src/proxy/edge-gateway.ts'
import { agentWithHttp } from '../support/scenes/agent-parts.ts'
import { freePorts } from '../support/free-ports.ts'
import { call } from '../support/processes.ts'
import { root } from '../support/test-tokens.ts'

export interface Seen {
  app: string
  version: string
  method: string
  url: string
  headers: IncomingHttpHeaders
  body: string
}

type Handler = (request: IncomingMessage, response: ServerResponse) => unknown

/** Answers with what it has received. */
export const echo =
  (app: string): Handler =>
  async (incoming, response) => {
    const { httpVersion: version, method, url, headers } = incoming
    const body = (await buffer(incoming).catch(() => '')).toString()
    response.setHeader('x-app', app)
    response.end(JSON.stringify({ app, version, method, url, headers, body }))
  }

export async function startScene(t: Test) {
  const closing = new Closing()
  t.teardown(() => closing.close())
  const keep = <T extends { close(): unknown }>(part: T) => closing.keep(part, async each => void (await each.close()))
  const agent = keep(await agentWithHttp({ datacenter: 'dc1' }))
  const logger = silentLogger()
  const api = (method: string, path: string, body?: unknown) =>
    call(agent.server.port, path, { method, body, headers: { 'X-Consul-Token': root } })
  const write = async (entry: object) => {
    const answer = await api('PUT', '/v1/config', entry)
    if (answer.status !== 200) throw new Error(answer.text)
    return answer
  }
  const proxy = (proxyId: string) => ({ proxyId, agent: { url: agent.url, token: root }, cacheDir: '', logger })
  /** Registers the app at a port, and starts its sidecar. */
  const sidecar = async (Name: string, Protocol: string, Port: number) => {
    await write({ Kind: 'service-defaults', Name, Protocol })
    const SidecarService = { Port: (await freePorts(1))[0], Checks: [{ TTL: '1h', Status: 'passing', Name: 'up' }] }
    await api('PUT', '/v1/agent/service/register', { Name, Port, Connect: { SidecarService } })
    await keep(await startSidecar(proxy(`${Name}-sidecar-proxy`))).ready()
  }
  return {
    agent,
    sidecar,
    api,
    write,
    keep,
    app: async (Name: string, Protocol = 'http', handler: Handler | NetServer = echo(Name)) => {
      const server =
        typeof handler !== 'function' ? handler : Protocol === 'http' ? createServer(handler) : createHttp2Server(handler as never)
      await once(server.listen(0, '127.0.0.1'), 'listening')
      keep({ close: () => (server.close(), (server as Server).closeAllConnections?.()) })
      await sidecar(Name, Protocol, (server.address() as AddressInfo).port)
    },
    async gateway(kind: EdgeGatewayOptions['kind'], options: Partial<EdgeGatewayOptions> = {}, Port = 0) {
      await api('PUT', '/v1/agent/service/register', { Name: 'edge', Kind: kind, Address: '127.0.0.1', Port })
      const gateway = keep(await startEdgeGateway({ ...proxy('edge'), kind, ...options }))
      await gateway.ready()
      return gateway
    },
    http2(url: string, options: object = {}): ClientHttp2Session {
      const session = connect(url, options).on('error', () => {})
      keep({ close: () => session.destroy() })
      return session
    },
  }
}

export const upperCaseServer = () =>
  createTcpServer(socket => socket.on('error', () => {}).on('data', chunk => socket.write(chunk.toString().toUpperCase())))

export interface Answer {
  status: number
  headers: IncomingHttpHeaders
  text: string
  seen: Seen
}

function answerOf(status: number, headers: IncomingHttpHeaders, body: Buffer): Answer {
  const text = body.toString('latin1')
  return { status, headers, text, seen: (text.startsWith('{') ? JSON.parse(text) : {}) as Seen }
}

/** The path is sent as it is. */
export async function ask1(port: number, host: string, path = '/', headers: object = {}, method = 'GET'): Promise<Answer> {
  const sent = request({ host: '127.0.0.1', port, path, method, headers: { host, ...headers }, agent: false }).end()
  // A reset during the body fails the response, too.
  sent.on('error', () => {})
  const [response] = (await once(sent, 'response')) as [IncomingMessage]
  return answerOf(response.statusCode!, response.headers, await buffer(response))
}

export async function ask2(session: ClientHttp2Session, headers: OutgoingHttpHeaders, body?: string | Buffer): Promise<Answer> {
  const stream = session.request(headers, { endStream: body === undefined })
  if (body !== undefined) stream.end(body)
  const [head] = (await once(stream, 'response')) as [IncomingHttpHeaders]
  return answerOf(Number(head[':status']), head, await buffer(stream))
}

/** An API gateway with one HTTP listener that leads to the service `api`. */
export async function startSimple(t: Test, handler?: Handler | NetServer, options: Partial<EdgeGatewayOptions> = {}) {
  const scene = await startScene(t)
  const [port] = (await freePorts(1)) as [number]
  await scene.app('api', 'http', handler)
  await scene.write({ Kind: 'api-gateway', Name: 'edge', Listeners: [{ Name: 'web', Port: port, Protocol: 'http' }] })
  await scene.write({ Kind: 'http-route', Name: 'all', Parents: [{ Name: 'edge' }], Rules: [{ Services: [{ Name: 'api' }] }] })
  const gateway = await scene.gateway('api-gateway', options)
  return { ...scene, port, running: gateway, session: scene.http2(`http://127.0.0.1:${port}`) }
}
