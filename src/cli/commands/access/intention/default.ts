/**
 * Prints the default intention policy to stderr after a list of intentions, because the list alone does not tell who may call. Standard output remains
 * unchanged for scripts.
 */
import { shellWord } from '../../../../lib/text/shell-word.ts'
import type { AgentClient } from '../../../../api-client/client.ts'
import type { AgentCall } from '../../../command.ts'
import { defaultPartition, partitionOf } from '../../../../mesh/names/partition-name.ts'
import type { IntentionJson } from '../../../../wire/api/connect.ts'

interface Listed {
  found: readonly IntentionJson[]
  /** The caller or called service that the list was filtered by; undefined for a full list. */
  source?: string
  destination?: string
}

/** Prints nothing if an intention for all callers overrides the default, or if the agent does not return its policy. */
export async function printDefaultPolicy({ client, context, sameAgent }: AgentCall, listed: Listed): Promise<void> {
  const { found, source, destination } = listed
  const decidesAll = found.some(
    ({ SourceName, SourcePeer, SourceSamenessGroup, SourcePartition, DestinationPartition, DestinationName, Action }) =>
      Action &&
      !SourcePeer &&
      !SourceSamenessGroup &&
      SourcePartition === DestinationPartition &&
      SourceName === '*' &&
      (DestinationName === '*' || DestinationName === destination),
  )
  const policy = decidesAll ? undefined : await defaultPolicy(client)
  if (policy === undefined) return
  const callers = source ?? `every service of this ${partitionOf(client.partition) === defaultPartition ? 'cluster' : 'partition'}`
  const called = destination ?? 'every service'
  const change =
    policy === 'allow'
      ? `isthmus intention create -deny ${shellWord(source ?? '*')} ${shellWord(destination ?? '*')}`
      : `isthmus intention create ${shellWord(source ?? 'CALLER')} ${shellWord(destination ?? 'SERVICE')}`
  const none = source !== undefined ? `${source} may call no service` : `no service may call ${destination ?? 'another'}`
  const may = policy === 'allow' ? `${callers} may call ${called}` : none
  context.stderr.write(
    `If no intention matches, ${may}: the default is "${policy}". To change that: ${change}${sameAgent}, or set default_intention_policy in the agent's configuration.\n`,
  )
}

async function defaultPolicy(client: AgentClient): Promise<'allow' | 'deny' | undefined> {
  // /v1/acl/mode needs no token. Consul agents lack this endpoint, so fall back to /v1/agent/self.
  const mode = await client.json('GET', '/v1/acl/mode').catch(() => undefined)
  if (mode?.DefaultIntentionPolicy === 'allow' || mode?.DefaultIntentionPolicy === 'deny') return mode.DefaultIntentionPolicy
  try {
    const { DebugConfig: config } = await client.json('GET', '/v1/agent/self')
    const policy = config?.DefaultIntentionPolicy || config?.ACLResolverSettings?.ACLDefaultPolicy
    return policy === 'allow' || policy === 'deny' ? policy : undefined
  } catch {
    // Ignore the error, because the list of intentions was printed successfully.
    return undefined
  }
}
