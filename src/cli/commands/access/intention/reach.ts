/**
 * Warns on standard error where a list of intentions is misleading about who can reach a service: exposed paths are open without an
 * intention, and an intention for a peering that does not exist matches no caller. Records that cannot be read cause no warning.
 */
import { isSameName } from '../../../../mesh/names/service-name.ts'
import { apiPath } from '../../../../api-client/api-path.ts'
import type { RequestPath } from '../../../../wire/api/api.ts'
import type { AgentCall } from '../../../command.ts'

export async function warnOfExposedPaths({ client, context }: AgentCall, service: string): Promise<void> {
  const read = <Path extends RequestPath<'GET'>>(path: Path) => client.json('GET', path).catch(() => undefined)
  const [instances = [], ...defaults] = await Promise.all([
    read(apiPath('/v1/catalog/connect/*', service)),
    read(apiPath('/v1/config/service-defaults/:name', service)),
    read(apiPath('/v1/config/proxy-defaults/:name', 'global')),
  ])
  // Use the same precedence as a sidecar: the first non-empty list of the registration, service-defaults and proxy-defaults applies.
  const paths = instances
    .filter(each => each.ServiceKind === 'connect-proxy')
    .flatMap(({ ServiceProxy }) => [ServiceProxy, ...defaults].find(each => each?.Expose?.Paths?.length)?.Expose?.Paths ?? [])
  for (const place of new Set(paths.map(({ Path, ListenerPort }) => `${Path} on port ${ListenerPort}`)))
    context.stderr.write(
      `Warning: a sidecar of ${service} exposes ${place} to every host that reaches it; intentions do not apply there.\n`,
    )
}

export async function noteMissingPeerings({ client, context }: AgentCall, found: readonly { SourcePeer?: string }[]): Promise<void> {
  const named = new Set(found.flatMap(({ SourcePeer }) => SourcePeer || []))
  const peerings = named.size === 0 ? undefined : await client.json('GET', '/v1/peerings').catch(() => undefined)
  for (const peer of named) {
    if (peerings?.every(({ Name }) => !isSameName(Name, peer)))
      context.stderr.write(`Note: there is no peering ${peer}; the intentions for its callers apply once a peering gets that name.\n`)
  }
}
