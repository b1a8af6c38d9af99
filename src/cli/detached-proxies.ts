/**
 * Warns about sidecars that no longer receive configuration, for example because their token was deleted. Such a sidecar enforces the last
 * rules that it received, whatever the agent now says.
 */
import { apiPath } from '../api-client/api-path.ts'
import type { AgentCall } from './command.ts'

const kinds = new Set(['proxy-detached', 'token-refused', 'agent-lost'])
/** For more services than this, the whole traffic summary is requested instead of naming each one in the query. */
const maxNames = 50

/**
 * Returns true if it printed a warning. `*` in `services` means all services. Prints nothing if the agent has no traffic summary, as with
 * Consul.
 */
export async function warnOfDetached({ client, context }: AgentCall, services: string[]): Promise<boolean> {
  // The access report in the response to the change already names these sidecars.
  if (client.accessHeaders.length > 0) return false
  const isAll = services.includes('*')
  const query = { name: isAll || services.length > maxNames ? [] : services }
  const summary = await client.json('GET', '/v1/isthmus/traffic', { query }).catch(() => undefined)
  const found = summary?.Problems?.filter(({ Kind, Service }) => kinds.has(Kind) && (isAll || services.includes(Service))) ?? []
  for (const { Text, Advice } of found) {
    context.stderr.write(`Warning: ${Text} It may follow the last rules that it received. ${Advice}\n`)
  }
  for (const service of summary && client.hasToken ? query.name : []) {
    const answer = await client.call('GET', apiPath('/v1/catalog/connect/*', service)).catch(() => undefined)
    if (answer?.headers['x-consul-results-filtered-by-acls'] !== 'true') continue
    const needs = `read rules for ${service}-sidecar-proxy and its nodes`
    context.stderr.write(
      `Note: this token does not see all sidecars of ${service}. To be warned of one with old rules, it needs ${needs}.\n`,
    )
  }
  return found.length > 0
}
