/** Lists an agent's config entries of a kind that it may not know. */
import type { AgentClient } from '../api-client/client.ts'
import { doing } from '../api-client/errors.ts'

/** Returns none if the agent is of an earlier release, which rejects an unknown kind with 400. */
export async function listIfKnown(client: AgentClient, kind: string): Promise<unknown[]> {
  const { status, body } = await doing('reading the entries of the agent', client.call('GET', `/v1/config/${kind}`, {}, [400]))
  return status === 400 ? [] : (client.parse(body) as unknown[])
}
