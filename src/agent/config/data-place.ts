/** Names the place of an agent's data in messages. */
import { resolve } from 'node:path'
import type { AgentConfig } from './load.ts'

/** Undefined if the agent stores nothing. */
export function dataPlace({ etcd, dataDir }: AgentConfig): string | undefined {
  if (etcd) return `etcd, under ${etcd.prefix}`
  return dataDir === undefined ? undefined : resolve(dataDir)
}
