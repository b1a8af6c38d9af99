/**
 * The features that a proxy declares in its snapshot request. A client agent or server drops the names that it does not know, so a
 * capability of a stream is one that the proxy, its agent and its server all have.
 */
import { names } from '../../mesh/snapshot/resource-names.ts'
import { confirmsHeader, relayedProcess } from '../proxies/internal-api.ts'
import { namesHeader, parseNames } from './name-subscriptions.ts'
import type { HeardProxies } from '../proxies/traffic-report.ts'

/** Header with a comma-separated list of capabilities. */
export const capabilitiesHeader = 'x-isthmus-capabilities'
/** Earlier releases send and read only these two headers. */
export const exposesChecksHeader = 'x-isthmus-exposes-checks'
export const appSettingsHeader = 'x-isthmus-app-settings'

const withExposedChecks = ['exposed-checks', 'quotas', 'request-normalization'] as const
const withAppSettings = ['app-settings', 'imported-hosts'] as const
/** The agent that serves an Envoy handles these settings, if only by refusing them. An Envoy has no other capability. */
const ofEnvoy = [...withExposedChecks, ...withAppSettings, 'host-source', 'partner-header', 'called-terms'] as const
const declarable = [
  ...ofEnvoy,
  'called-names',
  'traffic-reports',
  'revoked-certificates',
  'managed-apps',
  'pinned-apps',
  'request-overrides',
  'queries',
  'partner-bounds',
  'cached-plan',
] as const

export type Capability = (typeof declarable)[number] | 'confirmations' | 'envoy'
export type Capabilities = ReadonlySet<Capability>

/** A proxy adds `cached-plan` if it can restart from its cache after it was deregistered. */
export const ownCapabilities: Capabilities = new Set(
  declarable.filter(each => each !== 'cached-plan' && (each !== 'host-source' || process.platform === 'linux')),
)

/** An agent declares these for its xDS clients, which are Envoys or gRPC libraries. */
export const xdsCapabilities: Capabilities = new Set(ofEnvoy.filter(each => each !== 'host-source' || process.platform === 'linux'))

export function capabilityHeaders(capabilities: Capabilities): Record<string, string> {
  return {
    [capabilitiesHeader]: [...capabilities].join(),
    ...(capabilities.has('exposed-checks') && { [exposesChecksHeader]: '1' }),
    ...(capabilities.has('app-settings') && { [appSettingsHeader]: '1' }),
    ...(capabilities.has('confirmations') && { [confirmsHeader]: relayedProcess }),
  }
}

function ofEarlierRelease(exposesChecks: boolean, hasAppSettings: boolean): Capability[] {
  return [...(exposesChecks ? withExposedChecks : []), ...(hasAppSettings ? withAppSettings : [])]
}

/** Reads the headers of a snapshot request of any release. */
export function capabilitiesOf(header: (name: string) => string | undefined): Capabilities {
  const has = (name: string) => header(name) !== undefined
  const declared = header(capabilitiesHeader)?.split(',') ?? ofEarlierRelease(has(exposesChecksHeader), has(appSettingsHeader))
  const isEnvoy = parseNames(header(namesHeader)).includes(names.allCallable)
  const found = new Set<Capability>((isEnvoy ? ofEnvoy : declarable).filter(each => declared.includes(each)))
  if (has(confirmsHeader)) found.add('confirmations')
  return isEnvoy ? found.add('envoy') : found
}

/** Returns the capabilities of each open stream, by `proxyKey`, from the reports of servers of any release. */
export function streamCapabilities(heard: readonly HeardProxies[]): Map<string, Capabilities[]> {
  const all = new Map<string, Capabilities[]>()
  for (const { capabilities, outdated = [], lackingAppSettings = [], envoys = [], following } of heard) {
    const derived = (proxy: string) => [
      ...ofEarlierRelease(!outdated.includes(proxy), !lackingAppSettings.includes(proxy)),
      ...(envoys.includes(proxy) ? ['envoy'] : []),
    ]
    for (const group of capabilities ?? following.map(proxy => ({ names: derived(proxy), proxies: [proxy] }))) {
      const set = new Set(group.names as Capability[])
      for (const proxy of group.proxies) all.set(proxy, [...(all.get(proxy) ?? []), set])
    }
  }
  return all
}

/** A sidecar that cannot apply the source address `host` refuses all callers (mesh/snapshot/without-host-source.ts). */
export function lacksHostSource(capabilities: Capabilities): boolean {
  return capabilities.has('envoy') || !capabilities.has('host-source')
}
