/** The partition in which an agent runs the requests of a command, for commands that have to write its name. */
import { defaultPartition } from '../mesh/names/partition-name.ts'
import type { AgentClient } from '../api-client/client.ts'

/** Follows the agent's order: the partition that the command names, that of its token, that of the agent. */
export async function ownPartition(client: AgentClient): Promise<string> {
  if (client.partition !== undefined) return client.partition
  const read = <T>(path: string) => client.json<T>('GET', path).catch(() => undefined)
  const token = client.hasToken ? await read<{ Partition?: string }>('/v1/acl/token/self') : undefined
  return token?.Partition || (await read<{ Config?: { Partition?: string } }>('/v1/agent/self'))?.Config?.Partition || defaultPartition
}
