/** The HTTP requests that isthmus makes for itself, and the `http.Agent`s for them, which connect to host names through dialer.ts. */
import { Agent, ClientRequest, type ClientRequestArgs, type IncomingMessage } from 'node:http'
import type { AgentOptions, RequestOptions } from 'node:https'
import type { Socket } from 'node:net'
import type { ConnectionOptions, TLSSocket } from 'node:tls'
import { hideHandshakeBytes } from '../node-internals/handles.ts'
import { nodeHttps } from '../node-on-demand.ts'
import { withTrust } from '../tls/tls-trust.ts'
import { dialer } from './dialer.ts'

type SocketOptions = ClientRequestArgs & { socket?: Socket }

/** An internal method of Node's agents. Unlike `createConnection`, it gets the request, whose abort and timeout must cancel the dial. */
interface CreatesSockets {
  createSocket(request: ClientRequest, options: SocketOptions, done: (error: unknown) => void): void
}

/**
 * Like `http.request`, with the protocol of `options.agent`. An app in this process may have wrapped `http.request`, as OpenTelemetry does.
 * The wrapper would trace the requests of isthmus, and each export of spans would cause the next.
 */
export function ownRequest(options: RequestOptions, onResponse?: (response: IncomingMessage) => void): ClientRequest {
  return new ClientRequest({ ...options, protocol: (options.agent as { protocol?: string } | undefined)?.protocol }, onResponse)
}

export function httpAgent(isTls: boolean, agentOptions: AgentOptions = {}): Agent {
  const agent = new (isTls ? nodeHttps().Agent : Agent)(agentOptions) as Agent & CreatesSockets
  const createSocket = agent.createSocket.bind(agent)
  const createConnection = agent.createConnection.bind(agent)
  // `tls.connect` already supports the option `socket`; for plain connections it is applied here.
  if (isTls)
    agent.createConnection = (options, done) =>
      hideHandshakeBytes(createConnection(withTrust(options as ConnectionOptions), done) as Socket)
  else agent.createConnection = (options: SocketOptions, done) => options.socket ?? createConnection(options, done)
  agent.createSocket = (request, options, onCreated) => {
    const [host, port] = [options.host ?? '', Number(options.port)]
    if (options.socketPath || dialer.isSingleAttempt(host, port)) return createSocket(request, options, onCreated)
    const timer = options.timeout ? setTimeout(() => request.emit('timeout'), options.timeout).unref() : undefined
    let socket: Socket | undefined
    request.once('socket', secured => {
      const reached = socket?.remoteAddress
      secured.once('error', () => (secured as TLSSocket).authorizationError && dialer.reportWrongServer(host, port, reached))
    })
    dialer
      .connect({ host, port }, destroySignal(request))
      .finally(() => clearTimeout(timer))
      .then(connected => createSocket(request, { ...options, socket: (socket = connected.socket) }, onCreated))
      .catch((error: unknown) => {
        socket?.destroy()
        onCreated(error)
      })
  }
  return agent
}

/** Returns a signal that is aborted when the request is destroyed. A request that has no socket yet emits no event for that. */
function destroySignal(request: ClientRequest): AbortSignal {
  const controller = new AbortController()
  const destroy = request.destroy.bind(request)
  request.destroy = error => {
    controller.abort(error)
    return destroy(error)
  }
  if (request.destroyed) controller.abort()
  return controller.signal
}
