/** Finds the admin partition that a command's requests apply to, for commands that need the partition's name. */
import { defaultPartition } from '../mesh/names/partition-name.ts'
import type { AgentClient } from '../api-client/client.ts'

/** Uses the same precedence as the agent: the partition that the command names, then the token's partition, then the agent's. */
export async function ownPartition(client: AgentClient): Promise<string> {
  if (client.partition !== undefined) return client.partition
  const token = client.hasToken ? await client.json('GET', '/v1/acl/token/self').catch(() => undefined) : undefined
  if (token?.Partition) return token.Partition
  const self = await client.json('GET', '/v1/agent/self').catch(() => undefined)
  return self?.Config?.Partition || defaultPartition
}
