/** Lists an agent's config entries of a kind that it may not know. */
import type { AgentClient } from '../api-client/client.ts'
import { doing } from '../api-client/errors.ts'
import type { EntryJson } from '../wire/api/config.ts'
import { apiPath } from '../api-client/api-path.ts'
import type { ConfigEntryKind } from '../mesh/config/config-entry.ts'

/** Returns none if the agent is Consul's, which rejects an unknown kind with 400. */
export async function listIfKnown<Kind extends ConfigEntryKind>(client: AgentClient, kind: Kind): Promise<EntryJson<Kind>[]>
export async function listIfKnown(client: AgentClient, kind: ConfigEntryKind): Promise<EntryJson[]> {
  const { status, body } = await doing('reading the entries of the agent', client.call('GET', apiPath('/v1/config/:kind', kind), {}, [400]))
  return status === 400 ? [] : client.parse(body)
}
