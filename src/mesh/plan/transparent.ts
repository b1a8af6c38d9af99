/** The settings and addresses of transparent proxying, which agents, sidecars and `connect redirect-traffic` must agree on. */
import { hashText } from '../balance/hash.ts'
import type { HealthCheck } from '../catalog/check.ts'
import type { ConfigEntry, ProxyDefaults, ServiceDefaults } from '../config/config-entry.ts'
import { podCheck } from '../catalog/kubernetes.ts'
import type { Self } from '../snapshot/snapshot.ts'
import { lanAddress, type CheckServiceNode, type NodeService } from '../catalog/service.ts'

/**
 * Default ports for captured traffic. `dnsRelay` gets the app's captured DNS queries, each with the address of its name server. `dns` gets
 * queries whose name server is unknown, such as a link-local one. `stubZone` gets queries that the host's resolver
 * forwards.
 */
export const capturePorts = { outbound: 15_001, dns: 8653, stubZone: 8654, dnsRelay: 8655 } as const
export { isVirtualAddress, virtualNetwork } from './virtual-address.ts'

/**
 * The loopback address at which the sidecar of a service receives redirected traffic on a shared host. Each service has its own, so that
 * sidecars need no ports of their own, and a rule cannot lead to the sidecar of another service. Installed redirect rules contain the
 * address, so this formula must not change.
 */
export function captureAddress(service: string): string {
  const hash = hashText(service)
  return `127.${2 + ((hash >>> 16) % 253)}.${(hash >>> 8) & 255}.${hash & 255}`
}

/**
 * Before format 5, the settings for transparent proxying had no effect. The settings apply only in an entry with this mark, which
 * every write adds, so that an upgrade opens no service. No API shows the mark.
 */
export const captureMark = { appliesCapture: true }

export function hasCaptureSettings(entry: ConfigEntry): boolean {
  if (entry.kind !== 'service-defaults' && entry.kind !== 'proxy-defaults') return false
  const hasDestination = entry.kind === 'service-defaults' && entry.destination !== undefined
  return entry.mode === 'transparent' || entry.mutualTlsMode === 'permissive' || entry.transparentProxy.dialedDirectly || hasDestination
}

export function isDormant(entry: ConfigEntry): boolean {
  return hasCaptureSettings(entry) && !('appliesCapture' in entry)
}

export function isDialedDirectly(entry: ServiceDefaults | ProxyDefaults | undefined): boolean {
  return entry?.transparentProxy.dialedDirectly === true && !isDormant(entry)
}

/**
 * True if an instance's address may be captured. Without this check, any service could claim any address and cut all callers off from it. A
 * pod's address is verified by the check that the server watching Kubernetes writes.
 */
export function hasVerifiedAddress(instance: CheckServiceNode): boolean {
  const isOfPod = ({ checkId, serviceId, notes }: HealthCheck) =>
    checkId === podCheck.checkId && serviceId === '' && notes === lanAddress(instance).address
  return !instance.service.isAddressUnverified || instance.checks.some(isOfPod)
}

export function destinationOf(entry: ServiceDefaults | undefined): ServiceDefaults['destination'] {
  return entry?.destination && !isDormant(entry) ? entry.destination : undefined
}

/** Returns a sidecar's transparent proxy settings. The registration overrides service-defaults, which overrides proxy-defaults. */
export function captureSettings(
  proxy: NodeService['proxy'],
  defaults: ServiceDefaults | undefined,
  global: ProxyDefaults | undefined,
): Pick<Self, 'transparent'> {
  const entries = [defaults, global].filter(each => each !== undefined)
  const isSetTo = (member: 'mode' | 'mutualTlsMode', value: string) => {
    const entry = entries.find(each => each[member])
    return entry?.[member] === value && !isDormant(entry)
  }
  if (proxy.mode ? proxy.mode !== 'transparent' : !isSetTo('mode', 'transparent')) return {}
  const port = [proxy, ...entries].map(each => each.transparentProxy?.outboundListenerPort).find(Boolean)
  return { transparent: { outboundPort: port ?? capturePorts.outbound, isPermissive: isSetTo('mutualTlsMode', 'permissive') } }
}
