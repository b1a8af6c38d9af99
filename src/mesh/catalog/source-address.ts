/**
 * The source address from which a sidecar connects to its app. It keeps the app from treating callers from the mesh like local clients on
 * 127.0.0.1.
 */
import { ipv6Loopback } from '../../lib/dial/loopback.ts'
import { podMeta } from './kubernetes.ts'
import type { NodeService, ProxyConfig } from './service.ts'
import type { Unenforced } from '../config/entry-problems.ts'

/** Key in a sidecar's `Config` that sets the source address. */
export const sourceAddressKey = 'isthmus_source_address'

/** Key in the `Meta` of service-defaults that sets the source address for sidecars whose registration has none. */
export const sourceAddressMeta = 'isthmus-source-address'

/** The source address that stands for the host's own network address, which apps that trust all of 127.0.0.0/8 treat as remote. */
export const hostSource = 'host'

const byte = String.raw`(?:25[0-5]|2[0-4]\d|1\d\d|[1-9]?\d)`
const loopback = new RegExp(String.raw`^127(?:\.${byte}){3}$`)

export function isSourceAddress(value: unknown): value is string {
  if (value === hostSource) return true
  return typeof value === 'string' && loopback.test(value) && value !== '127.0.0.0' && value !== '127.255.255.255'
}

/** Like `isSourceAddress`, but also true for ::1, which applies only to an app at ::1. */
export function isStatedSource(value: unknown): value is string {
  return isSourceAddress(value) || value === ipv6Loopback
}

/**
 * Returns the source address from the sidecar's `Config`, or else `ofService`, which is the value of `sourceAddressMeta` in the
 * service-defaults.
 */
export function sourceAddressOf(proxy: Pick<ProxyConfig, 'config' | 'localServiceAddress'>, ofService?: string): string | undefined {
  const value = proxy.config?.[sourceAddressKey] ?? ofService
  if (value === ipv6Loopback) return proxy.localServiceAddress === ipv6Loopback ? value : undefined
  return isSourceAddress(value) ? value : undefined
}

/** Like `sourceAddressOf`, for a registered sidecar. A pod registers `podSourceAddress` only as a default, which `host` overrides. */
export function sidecarSourceAddress({ proxy, meta }: NodeService, ofService: string | undefined): string | undefined {
  return ofService === hostSource && meta?.[podMeta.uid] ? hostSource : sourceAddressOf(proxy, ofService)
}

export function registersHostSource({ proxy }: Partial<NodeService> = {}): boolean {
  return proxy?.config?.[sourceAddressKey] === hostSource
}

/** Returns the problem if a service-defaults entry has a value that sidecars would ignore. An empty value removes the source address. */
export function invalidSourceMeta(meta: Readonly<Record<string, string>> | undefined): Unenforced | undefined {
  const value = meta?.[sourceAddressMeta]
  return value && !isStatedSource(value) ? invalid(`Meta.${sourceAddressMeta}`) : undefined
}

function invalid(setting: string): Unenforced {
  return { text: `${setting} is not a loopback address or "host"`, advice: 'write "host", or an address such as 127.0.0.6' }
}

/** Returns the problem if the registration asks for a source address that its sidecar cannot use. */
export function unusableSourceAddress(proxy: ProxyConfig): Unenforced | undefined {
  const { config, localServiceAddress: app, localServiceSocketPath } = proxy
  if (config?.[sourceAddressKey] === undefined) return undefined
  if (!isStatedSource(config[sourceAddressKey])) return invalid(sourceAddressKey)
  if (config[sourceAddressKey] === ipv6Loopback)
    return app === ipv6Loopback && !localServiceSocketPath
      ? undefined
      : { text: `${sourceAddressKey} is ::1, but the app is not at ::1`, advice: 'set LocalServiceAddress to ::1, or remove the key' }
  if (localServiceSocketPath || (app && !/^[\d.]+$/.test(app)))
    return {
      text: `${sourceAddressKey} needs an app at an IPv4 address of its host, not at ${localServiceSocketPath || app}`,
      advice: 'let the app listen on 127.0.0.1, and register that address',
    }
  if (config['envoy_local_cluster_json'])
    return {
      text: `envoy_local_cluster_json replaces ${sourceAddressKey}`,
      advice: 'remove the key, and set upstream_bind_config in that JSON',
    }
  return undefined
}
