/** An HTTP request to a server that may be reachable only through a proxy: the egress proxy for https, HTTP_PROXY for http. */
import type { ClientRequest, OutgoingHttpHeaders } from 'node:http'
import type { Socket } from 'node:net'
import type { ConnectionOptions } from 'node:tls'
import { urlToHttpOptions } from 'node:url'
import { hostOfUrl } from '../net/address.ts'
import { systemClock } from '../clock.ts'
import { connectTls } from '../tls/connect-tls.ts'
import { withTrust } from '../tls/tls-trust.ts'
import { dialer, dialLimits, type DialTarget } from './dialer.ts'
import { ownRequest } from './http-agent.ts'
import { readProxySettings, type ProxyServer } from './proxy-settings.ts'
import { race, type Connected } from './race.ts'

export interface EgressOptions extends Pick<DialTarget, 'leavesCluster' | 'onProxyProblem'> {
  method: string
  headers: OutgoingHttpHeaders
  /** CA certificates to trust, in PEM. Default: the system roots. */
  ca: string | undefined
  /** A client certificate with its key, and the name to verify instead of the URL's host. Neither applies to a proxy. */
  tls?: Pick<ConnectionOptions, 'cert' | 'key' | 'servername'>
  signal: AbortSignal
}

/** Creates the request, and resolves once it is connected. The caller must call `end` on it. */
export async function egressRequest(url: URL, { method, headers, ca, tls, signal, ...egress }: EgressOptions): Promise<ClientRequest> {
  const isTls = url.protocol === 'https:'
  const target = { ...egress, host: hostOfUrl(url), port: Number(url.port || (isTls ? 443 : 80)) }
  const { socket, proxy }: Route = await (isTls ? dialer.connect(target, signal) : connectPlain(target, signal))
  const secure = (host: string, options?: ConnectionOptions): Socket => connectTls(withTrust({ ...options, socket, host }))
  try {
    return ownRequest({
      method,
      signal,
      auth: urlToHttpOptions(url).auth,
      path: `${proxy ? url.origin : ''}${url.pathname}${url.search}`,
      headers: { ...headers, Host: url.host, ...(proxy?.authorization && { 'Proxy-Authorization': proxy.authorization }) },
      createConnection: () => (isTls ? secure(target.host, { ...tls, ca }) : proxy?.isTls ? secure(proxy.host) : socket),
    })
  } catch (error) {
    socket.destroy()
    throw error
  }
}

/** A connection. If `proxy` is set, the socket leads to that forward proxy. */
type Route = Connected & { proxy?: ProxyServer }

/**
 * Connects for an http URL: directly, or to a forward proxy, because proxies rarely allow CONNECT to port 80. As in the dialer, a direct
 * connection has a head start.
 */
function connectPlain({ host, port, leavesCluster }: DialTarget, signal: AbortSignal): Promise<Route> {
  const settings = readProxySettings(process.env, ['HTTP_PROXY', 'http_proxy'])
  const proxy = leavesCluster && settings?.bypasses(host, port) === false ? settings.server : undefined
  const direct = (each: AbortSignal) => dialer.connect({ host, port }, each)
  if (!proxy) return direct(signal)
  const proxied = async (each: AbortSignal) => ({ ...(await dialer.connect(proxy, each)), proxy })
  return race<Route>([direct, proxied], dialLimits.routeDelayMs, systemClock, signal)
}
