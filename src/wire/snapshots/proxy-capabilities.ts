/**
 * The protocol number and the features that a proxy declares in its snapshot request. A client agent relays no higher number than its own,
 * so the number of a stream holds for the proxy and its agent.
 */
import { protocol } from '../../lib/version.ts'
import { names } from '../../mesh/snapshot/resource-names.ts'
import { confirmsHeader, relayedProcess } from '../proxies/internal-api.ts'
import { namesHeader, parseNames } from './name-subscriptions.ts'
import type { HeardProxies } from '../proxies/traffic-report.ts'

/** Header with a comma-separated list of capabilities. */
export const capabilitiesHeader = 'x-isthmus-capabilities'

/**
 * Besides the protocol number, as in `protocol-12`, these names matter:
 * - `traffic-reports`: a proxy of isthmus. An agent's xDS clients, which are Envoys or gRPC libraries, lack it.
 * - `host-source`: it runs on Linux.
 * - `cached-plan`: it can restart from its cache after it was deregistered.
 * - `confirmations` and `envoy` follow from other headers.
 */
export type Capabilities = ReadonlySet<string>

const ofXdsClients = ['host-source']
const declarable = [...ofXdsClients, 'traffic-reports', 'cached-plan']
const isOfThisHost = (name: string) => name !== 'cached-plan' && (name !== 'host-source' || process.platform === 'linux')

export const ownCapabilities: Capabilities = new Set([...declarable.filter(isOfThisHost), `protocol-${protocol}`])
export const xdsCapabilities: Capabilities = new Set([...ofXdsClients.filter(isOfThisHost), `protocol-${protocol}`])

export function capabilityHeaders(capabilities: Capabilities): Record<string, string> {
  return { [capabilitiesHeader]: [...capabilities].join(), ...(capabilities.has('confirmations') && { [confirmsHeader]: relayedProcess }) }
}

export function capabilitiesOf(header: (name: string) => string | undefined): Capabilities {
  const declared = header(capabilitiesHeader)?.split(',') ?? []
  const isEnvoy = parseNames(header(namesHeader)).includes(names.allCallable)
  const found = new Set((isEnvoy ? ofXdsClients : declarable).filter(each => declared.includes(each)))
  found.add(`protocol-${Math.min(protocolOf(declared), protocol)}`)
  if (header(confirmsHeader) !== undefined) found.add('confirmations')
  return isEnvoy ? found.add('envoy') : found
}

/** Returns 0 for a proxy that states no number. */
export function protocolOf(capabilities: Iterable<string> = []): number {
  const stated = [...capabilities].find(each => /^protocol-\d+$/.test(each))
  return stated ? Number(stated.slice('protocol-'.length)) : 0
}

/** True if the proxy or its client agent has not been upgraded yet. */
export function isOutdated(capabilities: Iterable<string> | undefined): boolean {
  return protocolOf(capabilities) < protocol
}

export function isXdsClient(capabilities: Iterable<string> = []): boolean {
  return ![...capabilities].includes('traffic-reports')
}

/** Returns the capabilities of each open stream, by `proxyKey`. */
export function streamCapabilities(heard: readonly HeardProxies[]): Map<string, Capabilities[]> {
  const all = new Map<string, Capabilities[]>()
  for (const group of heard.flatMap(each => each.capabilities ?? [])) {
    const set = new Set(group.names)
    for (const proxy of group.proxies) all.set(proxy, [...(all.get(proxy) ?? []), set])
  }
  return all
}

/** A sidecar that cannot apply the source address `host` refuses all callers (mesh/snapshot/without-host-source.ts). */
export function lacksHostSource(capabilities: Capabilities): boolean {
  return capabilities.has('envoy') || !capabilities.has('host-source')
}
