/** Finds the admin partition that a command's requests apply to, for commands that need the partition's name. */
import { defaultPartition } from '../mesh/names/partition-name.ts'
import type { AgentClient } from '../api-client/client.ts'

/** Uses the same precedence as the agent: the partition that the command names, then the token's partition, then the agent's. */
export async function ownPartition(client: AgentClient): Promise<string> {
  if (client.partition !== undefined) return client.partition
  const read = <T>(path: string) => client.json<T>('GET', path).catch(() => undefined)
  const token = client.hasToken ? await read<{ Partition?: string }>('/v1/acl/token/self') : undefined
  return token?.Partition || (await read<{ Config?: { Partition?: string } }>('/v1/agent/self'))?.Config?.Partition || defaultPartition
}
