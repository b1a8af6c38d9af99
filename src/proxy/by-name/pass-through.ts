/**
 * Dials hosts outside the mesh for the HTTP proxy port: directly, or through the proxy that the app would have used without isthmus (its
 * former proxy).
 */
import { once } from 'node:events'
import { connect, isIP, type Socket } from 'node:net'
import { hostPort, type HostPort } from '../../lib/net/address.ts'
import { readProxySettings, type ProxyServer, type ProxySettings } from '../../lib/dial/proxy-settings.ts'
import { messageOf } from '../../lib/errors.ts'
import { connectTls } from '../../lib/tls/connect-tls.ts'
import { withTrust } from '../../lib/tls/tls-trust.ts'
import type { ConnectFailure, RequestHandler } from '../http1/request-handler.ts'
import type { UpstreamPort } from '../outbound/outbound.ts'
import { PlainHttp1 } from '../outbound/plain-http1.ts'
import { socketOptions } from '../../lib/node-internals/socket-reads.ts'
import type { RevocableSockets } from './revocable-sockets.ts'
import { socksConnect } from './socks.ts'

const connectTimeoutMs = 30_000
export const established = 'HTTP/1.1 200 Connection established\r\n\r\n'
const credentialsLine = /\r\nproxy-authorization:[ \t]*([^\r\n]*)/i

export type FormerProxy = ProxySettings & { isSocks: boolean }

/**
 * Reads the proxy that the app would have used without isthmus, from the first of `variables` that is set. Clients differ in which spelling
 * of `no_proxy` they prefer, so both apply.
 */
export function readFormerProxy(env: NodeJS.ProcessEnv, variables: readonly string[]): FormerProxy | undefined {
  const variable = variables.find(name => env[name]?.trim())
  if (variable === undefined) return undefined
  const given = env[variable]!.trim()
  const url = given.replace(/^socks5h?:\/\/(.*?)(:\d+)?\/?$/i, (_, host: string, port = ':1080') => `http://${host}${port}`)
  const settings = readProxySettings({ [variable]: url, no_proxy: `${env['no_proxy'] ?? ''},${env['NO_PROXY'] ?? ''}` }, [variable])!
  return { ...settings, isSocks: url !== given }
}

/**
 * Returns a handler that forwards HTTP requests to a host outside the mesh.
 * `isTls`: the request has an https URL. Some clients, such as BusyBox's wget, leave TLS to their proxy instead of sending CONNECT.
 * `report` is set if the client does not expect a proxy. A failure then resets its connection, and is passed to `report`.
 */
export function passRequests(
  to: HostPort & { isTls: boolean },
  former: FormerProxy | undefined,
  outside: RevocableSockets,
  report?: (failure: string) => void,
): RequestHandler & { close(): void } {
  const server = httpProxyFor(to, former)
  const open = async () => (server ? dial(server, outside) : withTls(await reach(to, former, outside), to))
  const failed = (error: unknown) => {
    const failure = failureOf(to, error, server && former)
    report?.(failure.text!)
    return failure
  }
  return new PlainHttp1({
    dial: () => open().catch(failed),
    resetsOnFailure: report !== undefined,
    edit(head) {
      if (!server) return
      head.retarget(`${to.isTls ? 'https' : 'http'}://${head.host}${head.target === '*' ? '' : head.target}`)
      const authorization = credentialsLine.exec(head.text)?.[1] ?? server.authorization
      if (authorization) head.append('proxy-authorization', authorization)
    },
  })
}

/** Returns a handler that forwards requests with an https URL to a tcp service in the mesh, whose app serves TLS for this host. */
export function passTlsRequests(to: HostPort, upstream: UpstreamPort): RequestHandler & { close(): void } {
  const open = async () => {
    await upstream.bind()
    const { address, socketPath } = upstream.listen
    const socket = connect({ ...socketOptions, ...(socketPath ? { path: socketPath } : { host: address, port: upstream.port()! }) })
    return withTls(await opened(socket, 'connect'), { host: to.host, isTls: true })
  }
  return new PlainHttp1({ dial: () => open().catch(error => failureOf(to, error)) })
}

/**
 * Connects a CONNECT tunnel to a host outside the mesh. `request` is the head of the client's CONNECT. If the former proxy is an HTTP
 * proxy, it gets that head and responds itself, so the client sees its refusals and can authenticate in several steps. Otherwise the caller
 * must send `response` to the client.
 */
export async function passConnection(
  to: HostPort,
  request: string,
  former: FormerProxy | undefined,
): Promise<{ socket: Socket; response: string } | ConnectFailure> {
  const server = httpProxyFor(to, former)
  try {
    if (server === undefined) return { socket: await reach(to, former), response: established }
    const socket = await dial(server)
    const added = server.authorization && !credentialsLine.test(request) ? `Proxy-Authorization: ${server.authorization}\r\n` : ''
    socket.write(`${request.slice(0, -2)}${added}\r\n`, 'latin1')
    return { socket, response: '' }
  } catch (error) {
    return failureOf(to, error, server && former)
  }
}

function httpProxyFor({ host, port }: HostPort, former: FormerProxy | undefined): ProxyServer | undefined {
  return former === undefined || former.isSocks || former.bypasses(host, port) ? undefined : former.server
}

/** Connects to the host itself, directly or through SOCKS. */
async function reach({ host, port }: HostPort, former: FormerProxy | undefined, outside?: RevocableSockets): Promise<Socket> {
  if (former === undefined || former.bypasses(host, port)) return dial({ host, port }, outside)
  const { server, variable } = former
  if (server === undefined) throw new Error(`${variable} is not the URL of an HTTP or SOCKS5 proxy`)
  const credentials = server.authorization === undefined ? undefined : Buffer.from(server.authorization.slice('Basic '.length), 'base64')
  let socket: Socket | undefined
  try {
    socket = await dial(server, outside)
    await socksConnect(socket, { host, port }, credentials, AbortSignal.timeout(connectTimeoutMs))
    return socket
  } catch (error) {
    socket?.destroy()
    throw new Error(`through the proxy in ${variable}: ${messageOf(error)}`, { cause: error })
  }
}

async function dial({ host, port, isTls = false }: HostPort & { isTls?: boolean }, outside?: RevocableSockets): Promise<Socket> {
  const socket = connect({ ...socketOptions, host, port })
  outside?.add(socket)
  return withTls(await opened(socket, 'connect'), { host, isTls })
}

function withTls(socket: Socket, { host, isTls }: { host: string; isTls: boolean }): Socket | Promise<Socket> {
  return isTls ? opened(connectTls(withTrust({ socket, host, ...(isIP(host) === 0 && { servername: host }) })), 'secureConnect') : socket
}

async function opened(socket: Socket, event: string): Promise<Socket> {
  socket.on('error', () => {})
  const timer = setTimeout(() => socket.destroy(new Error('timed out')), connectTimeoutMs)
  await once(socket, event).finally(() => clearTimeout(timer))
  return socket
}

/** Builds the 502 response for a failed connection. `proxy` is set if it was the former proxy that could not be reached. */
function failureOf({ host, port }: HostPort, error: unknown, proxy?: FormerProxy): ConnectFailure {
  const cause = messageOf(error) || (error as NodeJS.ErrnoException).code
  const way = proxy ? ` through the proxy in ${proxy.variable}` : ''
  const hint = /\.consul\.?$/i.test(host) ? '; names in the mesh are SERVICE.virtual.consul and SERVICE.virtual.PEER.consul' : ''
  const text = `cannot connect to ${hostPort(host, port)}${way}: ${cause}${hint}`
  return { reset: 'remote connection failure', status: 502, body: `isthmus: ${text}\n`, text }
}
