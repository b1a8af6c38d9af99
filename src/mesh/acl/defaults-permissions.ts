/** The settings of `service-defaults` that reach beyond the service, and so need `mesh:write` in addition to `service:write`. */
import { isSameJson } from '../../lib/collections/same-json.ts'
import type { ConfigEntry, ServiceDefaults } from '../config/config-entry.ts'
import type { ExposePath } from '../config/proxy-settings.ts'

/** Marks an entry whose exposed paths were written without `mesh:write`. Other ports of a host belong to its other apps. No API shows it. */
export const ownPortMark = { exposesOwnPortOnly: true }

const asDefaults = (entry: ConfigEntry | undefined) => (entry?.kind === 'service-defaults' ? entry : undefined)

/** A Destination claims addresses for all callers. Envoy's JSON can bind, dial and read anything on each host of the service. */
function guardedSettings(entry: ServiceDefaults | undefined): Record<string, unknown> {
  const { defaults, overrides = [] } = entry?.upstreamConfig ?? {}
  const upstreams = [defaults, ...overrides].filter(each => each?.envoyListenerJson || each?.envoyClusterJson)
  return {
    Destination: entry?.destination,
    'the Envoy JSON of an upstream': upstreams.map(each => [each?.name ?? '', each?.envoyListenerJson ?? '', each?.envoyClusterJson ?? '']),
  }
}

/** Names the first guarded setting that differs. `next` is undefined for a deletion. */
export function changedGuardedSetting(stored: ConfigEntry | undefined, next: ConfigEntry | undefined): string | undefined {
  const [before, after] = [guardedSettings(asDefaults(stored)), guardedSettings(asDefaults(next))]
  return Object.keys(before).find(name => !isSameJson(before[name], after[name]))
}

/** The exposed paths of `next`, unless the operator has written the same ones. */
export function unapprovedPaths(stored: ConfigEntry | undefined, next: ConfigEntry): ExposePath[] {
  const paths = asDefaults(next)?.expose.paths ?? []
  return stored && !('exposesOwnPortOnly' in stored) && isSameJson(asDefaults(stored)?.expose.paths, paths) ? [] : paths
}

/** The exposed paths that apply to a sidecar whose app has this port. */
export function permittedPaths(entry: ServiceDefaults | undefined, appPort: number | undefined): ExposePath[] | undefined {
  return entry && 'exposesOwnPortOnly' in entry ? entry.expose.paths?.filter(each => each.localPathPort === appPort) : entry?.expose.paths
}
