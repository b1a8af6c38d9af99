/** Turns an ingress-gateway entry into the listeners of its proxies. */
import type { IngressGateway } from '../config/gateway-entry.ts'
import { isHttpLike } from '../config/protocol.ts'
import { isSameName } from '../names/service-name.ts'
import type { EdgeCertificate, EdgeHost, EdgeListener, EdgeTls } from '../snapshot/edge-listener.ts'
import { anyRequest, dialledName, type EdgeSources } from './sources.ts'
import { defaultPartition } from '../names/partition-name.ts'

type Listener = NonNullable<IngressGateway['listeners']>[number]
export type IngressService = Listener['services'][number]

export interface IngressSources extends EdgeSources {
  /** Lists the services in the mesh, to expand the wildcard `*`. */
  services(): readonly string[]
}

export function ingressListeners(entry: IngressGateway, sources: IngressSources): EdgeListener[] {
  return (entry.listeners ?? []).map(listener => {
    const tls = tlsOf(entry, listener, sources)
    const hosts = servicesOf(listener, sources).flatMap(service => hostsOf(service, listener, entry))
    return { port: listener.port, protocol: listener.protocol === 'tcp' ? 'tcp' : 'http', ...(tls && { tls }), hosts }
  })
}

/**
 * Returns the protocol mismatch, if any, that makes a listener's calls to a service fail. The service keeps its hosts, so that their
 * requests do not fall through to another service.
 */
export function protocolProblem(service: string, { protocol }: Listener, sources: EdgeSources): string | undefined {
  const own = sources.protocolOf(service)
  if (service === '*' || isHttpLike(own) === isHttpLike(protocol)) return undefined
  return `service ${JSON.stringify(service)} has protocol ${JSON.stringify(own)}, which does not match defined listener protocol ${JSON.stringify(protocol)}`
}

function servicesOf(listener: Listener, sources: IngressSources): IngressService[] {
  const named = listener.services.filter(({ name }) => name !== '*')
  const wildcard = listener.services.find(({ name }) => name === '*')
  const isNamed = (name: string) => named.some(each => isSameName(each.name, name) && !(each.partition && each.hosts?.length))
  const isOther = (name: string) => sources.protocolOf(name) === listener.protocol && !isNamed(name)
  const others = wildcard
    ? sources
        .services()
        .filter(isOther)
        .map(name => ({ ...wildcard, name }))
    : []
  return [...named, ...others]
}

function hostsOf(service: IngressService, listener: Listener, entry: IngressGateway): EdgeHost[] {
  const { name, hosts, requestHeaders, responseHeaders } = service
  const target = {
    service: dialledName(service),
    weight: 1,
    requestHeaders: requestHeaders ? [requestHeaders] : [],
    responseHeaders: responseHeaders ? [responseHeaders] : [],
  }
  const rules = [{ entry: `ingress-gateway/${entry.name}`, match: anyRequest, targets: [target] }]
  const names = listener.protocol === 'tcp' ? ['*'] : hosts?.length ? hosts : [`${name}.ingress.*`]
  return names.map(each => ({ name: each.toLowerCase(), rules }))
}

/** No SDS server is used: `CertResource` names a certificate config entry instead. */
export function tlsOf(entry: IngressGateway, listener: Listener, sources: EdgeSources): EdgeTls | undefined {
  const own = listener.tls
  const resource = own?.sds?.certResource || entry.tls.sds?.certResource
  const names = [resource, ...listener.services.map(({ tls }) => tls?.sds?.certResource)].filter(name => name !== undefined && name !== '')
  // As in Consul, a listener cannot disable TLS if the gateway enables it.
  const isEnabled = entry.tls.enabled || own?.enabled === true
  if (!isEnabled && names.length === 0) return undefined
  const named = [...new Set(names as string[])].flatMap(name => sources.certificate('', name) ?? [])
  const mesh: EdgeCertificate[] = isEnabled && !resource ? [{ source: 'mesh' }] : []
  return { certificates: [...mesh, ...named], ...tlsSettingsOf(entry, listener) }
}

export function tlsSettingsOf(entry: IngressGateway, { tls: own }: Listener): Omit<EdgeTls, 'certificates'> {
  return {
    minVersion: own?.tlsMinVersion || entry.tls.tlsMinVersion || '',
    maxVersion: own?.tlsMaxVersion || entry.tls.tlsMaxVersion || '',
    cipherSuites: own?.cipherSuites ?? entry.tls.cipherSuites ?? [],
  }
}

/**
 * Returns the DNS names for the certificate that the cluster's CA signs for these listeners. The same CA signs the certificates of agents
 * and servers, so names that could impersonate them are left out: IP addresses, `localhost`, and all names under `consul` except the
 * ingress names.
 */
export function ingressNames(listeners: readonly EdgeListener[], datacenter: string, partition = defaultPartition): string[] {
  const own = listeners.filter(({ tls }) => tls?.certificates.some(({ source }) => source === 'mesh'))
  if (own.length === 0) return []
  const hosts = own.flatMap(({ hosts }) => hosts.map(({ name }) => name.replace(/:\d+$/, '')))
  const isPublic = (name: string) =>
    /^(?:\*\.)?(?:[a-z0-9_-]+\.)+[a-z][a-z0-9-]*$/.test(name) && !/\.consul$|^(?:server|\*)\.[^.]+\.consul\b/.test(name)
  const dc = datacenter.toLowerCase()
  const inPartition =
    partition === defaultPartition ? [] : [`*.ingress.${partition}.ap.consul`, `*.ingress.${partition}.ap.${dc}.dc.consul`]
  return [...new Set(['*.ingress.consul', `*.ingress.${dc}.consul`, ...inPartition, ...hosts.filter(isPublic)])]
}
