/** Protocols of services, as far as proxies distinguish them. */
import type { ProxyDefaults, ServiceDefaults } from './config-entry.ts'

/** `http`, `http2` and `grpc` are proxied request by request; all other protocols are proxied as byte streams. */
export function isHttpLike(protocol: string): boolean {
  return protocol === 'http' || isHttp2(protocol)
}

/** True if the protocol's requests are sent over HTTP/2. */
export function isHttp2(protocol: string): boolean {
  return protocol === 'http2' || protocol === 'grpc'
}

/** The protocol that a service's proxy accepts: from service-defaults, else from proxy-defaults, else tcp. */
export function protocolOf(own: ServiceDefaults | undefined, global: ProxyDefaults | undefined): string {
  const fallback = global?.config?.['protocol']
  return own?.protocol || (typeof fallback === 'string' && fallback !== '' ? fallback.toLowerCase() : 'tcp')
}

/**
 * The protocol of a service's discovery chain. As in Consul, service-defaults without a protocol mean tcp, regardless of proxy-defaults.
 */
export function chainProtocol(own: ServiceDefaults | undefined, global: ProxyDefaults | undefined): string {
  return own ? own.protocol || 'tcp' : protocolOf(own, global)
}
