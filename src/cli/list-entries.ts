/** Lists an agent's config entries of a kind that it may not know. */
import type { AgentClient } from '../api-client/client.ts'
import { doing, responseOf } from '../api-client/errors.ts'
import type { EntryJson } from '../wire/api/config.ts'
import { apiPath } from '../api-client/api-path.ts'
import { messageOf } from '../lib/errors.ts'
import type { ConfigEntryKind } from '../mesh/config/config-entry.ts'

/** Returns none if the agent is Consul's, and does not know the kind. */
export async function listIfKnown<Kind extends ConfigEntryKind>(client: AgentClient, kind: Kind): Promise<EntryJson<Kind>[]>
export async function listIfKnown(client: AgentClient, kind: ConfigEntryKind): Promise<EntryJson[]> {
  try {
    const { status, body } = await doing(
      'reading the entries of the agent',
      client.call('GET', apiPath('/v1/config/:kind', kind), {}, [400]),
    )
    return status === 400 ? [] : client.parse(body)
  } catch (error) {
    // Consul 1.16 rejects an unknown kind with 500, so only its text tells that from a failure.
    if (responseOf(error)?.status === 500 && messageOf(error).includes('invalid config entry kind')) return []
    throw error
  }
}
