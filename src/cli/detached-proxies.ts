/** Warns of sidecars that get no changes, such as those with a deleted token: they enforce the rules that they got last, whatever the agent says. */
import { apiPath } from '../api-client/api-path.ts'
import type { AgentCall } from './command.ts'

interface ProblemsView {
  Problems?: { Kind: string; Service: string; Text: string; Advice: string }[]
}

const kinds = new Set(['proxy-detached', 'token-refused', 'agent-lost'])
/** With more names than this, the whole summary is read. */
const maxNames = 50

/** `*` stands for all services. Prints nothing if the agent cannot tell, as an older one or that of Consul. Returns true if it has warned. */
export async function warnOfDetached({ client, context }: AgentCall, services: string[]): Promise<boolean> {
  // The response to a change has named them already.
  if (client.accessHeaders.length > 0) return false
  const isAll = services.includes('*')
  const query = { name: isAll || services.length > maxNames ? [] : services }
  const summary = await client.json<ProblemsView>('GET', '/v1/isthmus/traffic', { query }).catch(() => undefined)
  const found = summary?.Problems?.filter(({ Kind, Service }) => kinds.has(Kind) && (isAll || services.includes(Service))) ?? []
  for (const { Text, Advice } of found) {
    context.stderr.write(`Warning: ${Text} It follows the last rules that it received. ${Advice}\n`)
  }
  for (const service of summary && client.hasToken ? query.name : []) {
    const answer = await client.call('GET', apiPath`/v1/catalog/connect/${service}`).catch(() => undefined)
    if (answer?.headers['x-consul-results-filtered-by-acls'] !== 'true') continue
    const needs = `read rules for ${service}-sidecar-proxy and its nodes`
    context.stderr.write(
      `Note: this token does not see all sidecars of ${service}. To be warned of one with old rules, it needs ${needs}.\n`,
    )
  }
  return found.length > 0
}
