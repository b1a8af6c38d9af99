/** What the keys `envoy_*` of a Config change, beyond those that the proxies of isthmus read, too. */

const ofBootstrap = new Set(
  [
    'stats_bind_addr',
    'ready_bind_addr',
    'extra_static_clusters_json',
    'extra_static_listeners_json',
    'extra_stats_sinks_json',
    'stats_config_json',
  ].map(name => `envoy_${name}`),
)

export const notForEnvoys = 'neither the proxies of isthmus nor Envoys get it'

export function envoyKeyNote(name: string): string {
  return ofBootstrap.has(name) ? 'only an Envoy reads it, when it starts' : notForEnvoys
}
