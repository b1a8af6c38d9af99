/** Describes where an agent stores its data, for use in messages. */
import { resolve } from 'node:path'
import type { AgentConfig } from './load.ts'

/** Returns undefined if the agent stores nothing. */
export function dataPlace({ etcd, dataDir }: AgentConfig): string | undefined {
  if (etcd) return `etcd, under ${etcd.prefix}`
  return dataDir === undefined ? undefined : resolve(dataDir)
}
