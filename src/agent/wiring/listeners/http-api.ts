/** Starts the HTTP API of an agent: over HTTP, over HTTPS, or both, on every address that the configuration names. */
import { hostname } from 'node:os'
import { hostPort } from '../../../lib/net/address.ts'
import type { Clock } from '../../../lib/clock.ts'
import type { Closing } from '../../../lib/closing.ts'
import type { Logger } from '../../../lib/log.ts'
import type { ListenerAuthority } from '../../client/link/node-authority.ts'
import type { AgentConfig } from '../../config/load.ts'
import type { ListenerTls } from '../../config/tls-settings.ts'
import { uiPathOf } from '../../config/ui-settings.ts'
import type { HttpAddress } from '../../apis/http/http-listeners.ts'
import { startHttpServer, type HttpServer, type HttpServerOptions, type RelayRequest } from '../../apis/http/server.ts'
import { managementTokenFile } from '../self/own-access.ts'
import { serverNameOf } from '../self/own-facts.ts'
import { watchExpiry } from '../../apis/tls/certificate-expiry.ts'
import { ListenerCertificates } from '../../apis/tls/listener-certificates.ts'
import type { LocalParts } from '../../apis/http/parts.ts'

export interface HttpApi {
  /** Empty if HTTP is not served. */
  httpUrl: string
  httpsUrl: string | undefined
  /** Serves the API on a connection that another part of the agent accepted. */
  serve: HttpServer['serve']
  /** Applies new TLS settings and changed files. Throws if they cannot be used; the listener then keeps what it has. */
  reload(next: AgentConfig): Promise<void>
}

interface Context {
  parts: LocalParts
  ca: ListenerAuthority
  logger: Logger
  clock: Clock | undefined
  relay?: RelayRequest
  dnsNames?: readonly string[]
}

export async function startHttpApi(
  config: AgentConfig,
  { parts, ca, logger, clock, relay, dnsNames }: Context,
  closing: Closing,
): Promise<HttpApi> {
  const { listeners, moreListeners, limits } = config
  const { http, https } = listeners
  const certificates = https && (await openCertificates(config, config.tls.https, ca, logger, clock, dnsNames))
  if (certificates) {
    closing.keep(certificates)
    closing.keep(watchExpiry(certificates, { logger, clock, metrics: parts.metrics }))
  }
  // If the API listens beyond loopback and the ACLs do not deny by default, a server refuses to start. A client agent checks each request
  // instead, because it does not control the cluster's ACLs, which may change while it runs.
  const closedToOthers = () =>
    config.needsAcls === undefined || parts.resolver.deniesByDefault
      ? undefined
      : `${config.needsAcls}: requests from other hosts are refused, because the ACLs of this cluster do not deny by default; turn them on ("isthmus acl mode"), or set allow_unauthenticated_clients on this agent if the network itself keeps others out`
  const server = await startHttpServer({
    listen: http ? [http, ...moreListeners.http] : [],
    ...(certificates && {
      https: {
        listen: [https, ...moreListeners.https],
        security: certificates,
        handshakeTimeoutMs: limits.httpsHandshakeTimeoutMs,
      },
    }),
    agent: parts,
    logger,
    managementTokenFile: managementTokenFile(config.dataDir),
    ...(relay && { relay, closedToOthers }),
    ...httpOptions(config),
  })
  const closed = relay && closedToOthers()
  if (closed !== undefined) logger.warn(closed)
  const { port, httpsPort, serve } = closing.keep(server)
  parts.serveApi = serve
  if (http) parts.config.ports.http = port
  return {
    httpUrl: http ? urlOf('http', http, port) : '',
    httpsUrl: https && urlOf('https', https, httpsPort),
    serve,
    async reload(next) {
      await certificates?.reload(next.tls.https)
    },
  }
}

/** The settings of the HTTP server in the configuration. */
export function httpOptions(config: AgentConfig): Pick<HttpServerOptions, 'config' | 'limits' | 'defaultQueryTimeMs' | 'maxQueryTimeMs'> {
  const { httpConfig, translateWanAddrs, discoveryMaxStaleMs, limits, defaultQueryTimeMs, maxQueryTimeMs } = config
  return {
    defaultQueryTimeMs,
    maxQueryTimeMs,
    config: {
      ...httpConfig,
      allowedHosts: [...(httpConfig?.allowedHosts ?? []), ...namesInDns(config)],
      translateWanAddrs,
      uiPath: uiPathOf(config),
      discoveryMaxStaleMs,
    },
    limits: {
      connectionsPerClient: limits.httpMaxConnsPerClient,
      kvValueBytes: limits.kvMaxValueSize,
      txnBytes: Math.max(limits.txnMaxReqLen, limits.kvMaxValueSize),
    },
  }
}

/**
 * Returns this host's own names, and its names in the cluster's DNS. They are safe as Host headers, because nobody else can make them
 * resolve to this host.
 */
function namesInDns({ nodeName, datacenter, domain, altDomain }: AgentConfig): string[] {
  const names = ['consul.service', `consul.service.${datacenter}`, `${nodeName}.node`, `${nodeName}.node.${datacenter}`]
  const domains = [domain, altDomain ?? ''].map(each => each.replace(/\.$/, '')).filter(each => each !== '')
  return [nodeName, hostname(), ...domains.flatMap(each => names.map(name => `${name}.${each}`))]
}

function urlOf(scheme: 'http' | 'https', address: HttpAddress, port: number): string {
  return 'socketPath' in address ? `unix://${address.socketPath}` : `${scheme}://${hostPort(address.host, port)}`
}

export function openCertificates(
  config: AgentConfig,
  settings: ListenerTls,
  ca: ListenerAuthority,
  logger: Logger,
  clock: Clock | undefined,
  dnsNames: readonly string[] = [],
): Promise<ListenerCertificates> {
  const names = [...ownNames(config), ...dnsNames]
  return ListenerCertificates.open({
    settings,
    ca,
    issue: () => ca.issueServerCertificate(names),
    logger,
    ...(clock && { clock }),
  })
}

/** Returns the names and addresses by which clients may reach this agent. A certificate from the cluster's CA includes them all. */
function ownNames({ nodeName, datacenter, domain, advertiseAddr, listeners, moreListeners }: AgentConfig): string[] {
  const server = serverNameOf({ datacenter, domain })
  const isName = /^[A-Za-z0-9](?:[A-Za-z0-9.-]*[A-Za-z0-9])?$/.test(nodeName)
  const hosts = [listeners.https, ...moreListeners.https].flatMap(each => (each && 'host' in each ? [each.host] : []))
  const names = ['localhost', server, ...(isName ? [nodeName, `${nodeName}.${server}`] : [])]
  const addresses = ['127.0.0.1', '::1', advertiseAddr, ...hosts].filter(each => each !== '0.0.0.0' && each !== '::')
  return [...new Set([...names, ...addresses])]
}
