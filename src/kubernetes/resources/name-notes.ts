/** Warns about names in a resource that may be mistyped. The CLI makes the same checks through the HTTP API (cli/known-names.ts). */
import type { Tables } from '../../agent/catalog/tables.ts'
import { nearName } from '../../lib/text/near-name.ts'
import type { ConfigEntry } from '../../mesh/config/config-entry.ts'

/**
 * A service may be registered later, so an unknown service is noted only if its name resembles a known one. A missing peering is always
 * noted.
 */
export function nameNotes(tables: Tables, services: readonly string[], peers: readonly string[]): string[] {
  const isKnown = (name: string) =>
    name === '*' || tables.instances(name).value.length > 0 || tables.configEntry('service-resolver', name).value
  const ofServices = [...new Set(services)].flatMap(name => {
    const near = isKnown(name) ? undefined : nearName(name, [...tables.services().value.keys()])
    return near && near !== name ? `no service ${name} is registered yet; did you mean ${near}?` : []
  })
  const missing = [...new Set(peers)].filter(peer => peer !== '*' && !tables.peering(peer).value)
  return [...ofServices, ...missing.map(peer => `there is no peering ${peer} yet`)]
}

export function entryNameNotes(tables: Tables, entry: ConfigEntry): string[] {
  if (entry.kind === 'service-intentions') {
    const local = entry.sources.flatMap(({ name, peer, partition }) => (peer || partition ? [] : name))
    return nameNotes(
      tables,
      [entry.name, ...local],
      entry.sources.flatMap(each => each.peer || []),
    )
  }
  if (entry.kind !== 'exported-services') return []
  const peers = entry.services.flatMap(({ consumers }) => consumers.flatMap(each => each.peer || []))
  return nameNotes(
    tables,
    entry.services.map(each => each.name),
    peers,
  )
}
