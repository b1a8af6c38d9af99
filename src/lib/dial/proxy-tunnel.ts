/** Opens a tunnel through an HTTP proxy with CONNECT (RFC 9110 9.3.6). Of a response, only the status code is ever reported. */
import { once } from 'node:events'
import { STATUS_CODES, type IncomingMessage } from 'node:http'
import { isIP, type Socket } from 'node:net'
import { hostPort } from '../net/address.ts'
import { messageOf } from '../errors.ts'
import { nodeTls } from '../node-on-demand.ts'
import { withTrust } from '../tls/tls-trust.ts'
import { ownRequest } from './http-agent.ts'
import type { ProxyServer, ProxySettings } from './proxy-settings.ts'
import type { Connected } from './race.ts'

export class ProxyError extends Error {
  /** The code is EACCES if a retry will not help until a setting changes. */
  readonly code: 'EACCES' | 'EHOSTUNREACH'

  constructor(code: ProxyError['code'], message: string) {
    super(message)
    this.code = code
  }
}

export function proxyName({ server }: ProxySettings): string {
  return server ? `egress proxy ${hostPort(server.host, server.port)}` : 'egress proxy'
}

/** Opens a tunnel to `host` and `port`. `connect` opens the TCP connection to the proxy. Rejects with a `ProxyError`. */
export async function openTunnel(
  settings: ProxySettings,
  { host, port }: { host: string; port: number },
  connect: (server: ProxyServer) => Promise<Connected>,
  signal: AbortSignal,
): Promise<Connected> {
  const { server, variable } = settings
  const failure = (code: ProxyError['code'], text: string) => new ProxyError(code, `${proxyName(settings)} ${text}`)
  if (!server) throw failure('EACCES', `has an invalid URL: set ${variable} to http[s]://[USER:PASSWORD@]HOST:PORT`)
  // Validate the host, because it comes from a peer and goes into the request line.
  if (isIP(host) === 0 && !/^[\w.-]{1,254}$/.test(host)) throw failure('EACCES', "was not asked: correct the peer's invalid host name")
  let socket: Socket | undefined
  let status: number
  try {
    socket = (await connect(server)).socket
    if (server.isTls) {
      socket = nodeTls()
        .connect(withTrust({ socket, host: server.host }))
        .on('error', () => {})
      await once(socket, 'secureConnect', { signal })
    }
    const startedMs = performance.now()
    status = await sendConnect(socket, hostPort(host, port), server, signal)
    if (status >= 200 && status < 300) return { socket, connectMs: performance.now() - startedMs }
  } catch (error) {
    socket?.destroy()
    const cause = signal.aborted ? 'ETIMEDOUT' : ((error as NodeJS.ErrnoException).code ?? messageOf(error))
    throw failure('EHOSTUNREACH', `failed with ${cause}: check the proxy and its URL in ${variable}`)
  }
  socket.destroy()
  const responded = `responded ${status} ${STATUS_CODES[status] ?? 'Unknown'}`
  if (status >= 500) throw failure('EHOSTUNREACH', `${responded}: check that it can reach the peer`)
  if (status !== 407 && status !== 401) throw failure('EACCES', `${responded}: allow CONNECT to ${hostPort(host, port)} there`)
  throw failure('EACCES', `${responded}: ${server.authorization ? 'correct' : 'set'} USER:PASSWORD@ in ${variable}`)
}

/** Returns the status code. Node's parser limits the size of the response. */
async function sendConnect(socket: Socket, authority: string, { authorization }: ProxyServer, signal: AbortSignal): Promise<number> {
  const headers = {
    Host: authority,
    Connection: 'keep-alive',
    'User-Agent': 'isthmus',
    ...(authorization && { 'Proxy-Authorization': authorization }),
  }
  const sent = ownRequest({ method: 'CONNECT', path: authority, headers, createConnection: () => socket })
  sent.on('error', () => {}).end()
  const [response, , rest] = (await once(sent, 'connect', { signal })) as [IncomingMessage, Socket, Buffer]
  if (rest.length > 0) socket.unshift(rest)
  return response.statusCode ?? 0
}
