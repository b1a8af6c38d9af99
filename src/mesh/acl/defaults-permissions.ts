/** Some settings of `service-defaults` affect more than the service, and so need `mesh:write` in addition to `service:write`. */
import { isSameJson } from '../../lib/collections/same-json.ts'
import type { ConfigEntry, ServiceDefaults } from '../config/config-entry.ts'
import type { ExposePath } from '../config/proxy-settings.ts'

/**
 * Marks an entry whose exposed paths were written without `mesh:write`. Such paths may lead only to the app's own port, because the host's
 * other ports belong to other apps. No API shows the mark.
 */
export const ownPortMark = { exposesOwnPortOnly: true }

const asDefaults = (entry: ConfigEntry | undefined) => (entry?.kind === 'service-defaults' ? entry : undefined)

/**
 * Returns the settings that need `mesh:write`. A Destination captures its addresses for all callers in the mesh. Custom Envoy JSON can
 * bind, dial and read anything on each host of the service.
 */
function guardedSettings(entry: ServiceDefaults | undefined): Record<string, unknown> {
  const { defaults, overrides = [] } = entry?.upstreamConfig ?? {}
  const upstreams = [defaults, ...overrides].filter(each => each?.envoyListenerJson || each?.envoyClusterJson)
  return {
    Destination: entry?.destination,
    'the Envoy JSON of an upstream': upstreams.map(each => [each?.name ?? '', each?.envoyListenerJson ?? '', each?.envoyClusterJson ?? '']),
  }
}

/** Returns the name of the first setting that needs `mesh:write` and that the write changes. `next` is undefined for a deletion. */
export function changedGuardedSetting(stored: ConfigEntry | undefined, next: ConfigEntry | undefined): string | undefined {
  const [before, after] = [guardedSettings(asDefaults(stored)), guardedSettings(asDefaults(next))]
  return Object.keys(before).find(name => !isSameJson(before[name], after[name]))
}

/** Returns the exposed paths of `next`, or none if the same paths were already stored with `mesh:write`. */
export function unapprovedPaths(stored: ConfigEntry | undefined, next: ConfigEntry): ExposePath[] {
  const paths = asDefaults(next)?.expose.paths ?? []
  return stored && !('exposesOwnPortOnly' in stored) && isSameJson(asDefaults(stored)?.expose.paths, paths) ? [] : paths
}

/** The exposed paths that apply to a sidecar whose app has this port. */
export function permittedPaths(entry: ServiceDefaults | undefined, appPort: number | undefined): ExposePath[] | undefined {
  return entry && 'exposesOwnPortOnly' in entry ? entry.expose.paths?.filter(each => each.localPathPort === appPort) : entry?.expose.paths
}
