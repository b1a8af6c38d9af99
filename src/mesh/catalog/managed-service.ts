/** How the registrations of sidecars store the apps of `share --app` and the ports of `import --listen`. */
import * as z from 'zod'
import { isSameJson } from '../../lib/collections/same-json.ts'
import { ipv4Loopback } from '../../lib/dial/loopback.ts'
import { hostPort, isLoopbackHost } from '../../lib/net/address.ts'
import { isHostHeader, meshHost } from '../match/host-rewrite.ts'
import { nameKey } from '../names/service-name.ts'
import { type AppUrl, parseAppUrl } from './app-url.ts'
import type { ProxyConfig, Upstream } from './service.ts'
import { allowedOriginsKey, appCaKey, appServerNameKey, appUrlKey, bothLoopbacksKey } from './single-host.ts'
import { sourceAddressKey } from './source-address.ts'

export const App = z.object({
  url: z.string().max(300),
  /** The host that the sidecar dials: that of the URL, or the loopback address that it stands for. */
  address: z.string().max(253),
  sourceAddress: z.string().optional(),
  /** The CAs or pinned certificates of an `https://` app, in PEM. Default: the CAs of the sidecar's host. */
  ca: z.string().optional(),
  /** The name that is verified and sent as SNI. Default: the host of the URL. */
  serverName: z.string().optional(),
})
export type App = z.infer<typeof App>

/** A committed change of a managed service that its agent has not registered yet. Snapshots apply it at once (agent/operations/apps/README.md). */
export const PendingChange = z.object({
  service: z.string(),
  app: App.optional(),
  /** The closed ports, by `portTarget`. */
  closedPorts: z.array(z.string()).optional(),
})
export type PendingChange = z.infer<typeof PendingChange>

export function withChange(proxy: ProxyConfig, { app, closedPorts }: Omit<PendingChange, 'service'>): ProxyConfig {
  if (closedPorts) return { ...proxy, upstreams: proxy.upstreams?.filter(each => !closedPorts.includes(portTarget(each))) }
  if (!app) return proxy
  const { scheme, port } = parseAppUrl(app.url)
  const config = {
    ...proxy.config,
    [appUrlKey]: app.url,
    [appCaKey]: app.ca,
    [appServerNameKey]: app.serverName,
    [sourceAddressKey]: app.sourceAddress,
  }
  return {
    ...proxy,
    localServiceAddress: app.address,
    // Only the URL has the port of a TLS app, because an Envoy would dial this one in plaintext.
    localServicePort: scheme === 'https' ? undefined : port,
    config: Object.fromEntries(Object.entries(config).filter(([, value]) => value !== undefined)),
  }
}

export function isApplied(proxy: ProxyConfig, change: Omit<PendingChange, 'service'>): boolean {
  return isSameJson(proxy, withChange(proxy, change))
}

/** Returns undefined for an app that was shared before format 8, and for a URL that was edited into an invalid one. */
export function registeredUrl({ config }: ProxyConfig): AppUrl | undefined {
  const url = config?.[appUrlKey]
  try {
    return typeof url === 'string' ? parseAppUrl(url) : undefined
  } catch {
    return undefined
  }
}

export function registeredTrust({ config }: ProxyConfig): Pick<App, 'ca' | 'serverName'> {
  const [ca, serverName] = [appCaKey, appServerNameKey].map(key => config?.[key]).map(each => (typeof each === 'string' ? each : undefined))
  return { ca, serverName }
}

/** Returns undefined unless the app has an `https://` address. */
export function appTlsOf(proxy: ProxyConfig): { port: number; serverName: string; ca: string | undefined } | undefined {
  const url = registeredUrl(proxy)
  const { ca, serverName } = registeredTrust(proxy)
  return url?.scheme === 'https' ? { port: url.port, serverName: serverName || url.host, ca } : undefined
}

/** Returns undefined for the service `host`, and for a new app until its first share is committed. */
export function appPortOf(proxy: ProxyConfig): number | undefined {
  return proxy.localServicePort || registeredUrl(proxy)?.port
}

/**
 * Returns the settings that keep callers to the site of an app of `share --app`; `chosen` is the result of `hostHeaderOf`. A site's name is
 * fixed, whereas a machine's name may have the caller's port.
 */
export function appHostOf(proxy: ProxyConfig, chosen: string | undefined): HostSettings {
  const address = shownAppUrl(proxy, 'http')?.split('//')[1]
  if (chosen === '' || (address === undefined && chosen !== meshHost)) return {}
  const site = registeredUrl(proxy)?.site
  const appHost = address !== undefined && isHostHeader(address) ? address : 'localhost'
  if (chosen === meshHost) return { appHost: site ?? appHost, passesMeshNames: true, isOnlyHost: true }
  const hostHeader = chosen ?? site
  return { ...(hostHeader ? { hostHeader } : { appHost }), isOnlyHost: true }
}

/** The settings that decide which `Host` header a sidecar sends to its app. They are part of the sidecar's `Self`. */
export interface HostSettings {
  hostHeader?: string
  appHost?: string
  passesMeshNames?: true
  isOnlyHost?: true
}

/** Returns the app's address for display. `protocol` is that of its service. */
export function shownAppUrl(proxy: ProxyConfig, protocol: string): string | undefined {
  const { localServiceAddress = ipv4Loopback, localServicePort: port } = proxy
  const derived = port ? `${protocol === 'http2' ? 'h2c' : protocol}://${hostPort(localServiceAddress, port)}` : undefined
  return registeredUrl(proxy)?.url ?? derived
}

export function portTarget({ destinationName, destinationPeer }: Pick<Upstream, 'destinationName' | 'destinationPeer'>): string {
  return nameKey(`${destinationName}@${destinationPeer}`)
}

export function portLine(port: Upstream): string {
  return `${hostPort(port.localBindAddress || ipv4Loopback, port.localBindPort ?? 0)} leads to ${portTarget(port)}`
}

/** Returns the other address of `localhost`, if the port listens there too. */
export function twinAddress({ localBindAddress, config }: Pick<Upstream, 'localBindAddress' | 'config'>): string | undefined {
  if (config?.[bothLoopbacksKey] !== true) return undefined
  if (localBindAddress === '::1') return ipv4Loopback
  return [ipv4Loopback, '0.0.0.0'].includes(localBindAddress || ipv4Loopback) ? '::1' : undefined
}

/** True for the ports that refuse foreign web pages by default. */
export function isLoopbackPort({ localBindAddress, localBindSocketPath }: Upstream): boolean {
  return !localBindSocketPath && isLoopbackHost(localBindAddress || ipv4Loopback)
}

/** Returns the foreign origins that may use a port; undefined if its registration has no such list. */
export function allowedOrigins({ config }: Upstream): string[] | undefined {
  const origins = config?.[allowedOriginsKey]
  return origins === undefined ? undefined : [origins].flat().filter(each => typeof each === 'string')
}
