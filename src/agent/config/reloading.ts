/** Determines which changed settings a reload applies, and which need a restart. */
import { isDeepStrictEqual } from 'node:util'
import type { Logger } from '../../lib/log.ts'
import type { AgentConfig } from './load.ts'

/** The settings that a reload applies: the same keys as in Consul, as far as they exist here. */
const reloaded = new Set<keyof AgentConfig>([
  'services',
  'checks',
  'nodeMeta',
  'logLevel',
  'dnsConfig',
  'recursors',
  'checkOutputMaxSize',
  'discardCheckOutput',
  'enableLocalScriptChecks',
  'enableScriptChecks',
  'tls',
  // Skipped, because a change of it is already reported as a change of `advertiseAddr`.
  'advertisesFor',
  // The join settings of a client agent.
  'join',
  // Not applied, but `warnOfRestartSettings` has a separate message for changed entries.
  'configEntries',
  // Applied by the program that runs the agent.
  'watches',
  'warnings',
  // Not settings.
  'asSecure',
  'hasAclBlock',
  'unenforcedKeys',
])

/** Settings whose names in the files differ from those of `AgentConfig`. */
const fileKeys: Partial<Record<keyof AgentConfig, string>> = {
  listeners: 'ports and addresses',
  moreListeners: 'ports and addresses',
  needsAcls: 'ports and addresses',
  nodePort: 'ports.server and encrypt',
  encryptKey: 'ports.server and encrypt',
  etcd: 'store.etcd',
  leavesOn: 'leave_on_terminate and skip_leave_on_interrupt',
  exposePorts: 'ports.expose_min_port and ports.expose_max_port',
  sidecarPorts: 'ports.sidecar_min_port and ports.sidecar_max_port',
}

/** Changed settings that need a restart, by their names in configuration files. */
function settingsThatNeedRestart(before: AgentConfig, next: AgentConfig): string[] {
  const keys = Object.keys(next) as (keyof AgentConfig)[]
  const changed = keys
    .filter(key => !reloaded.has(key) && !isDeepStrictEqual(before[key], next[key]))
    .map(key => fileKeys[key] ?? key.replace(/Ms$/, '').replaceAll(/[A-Z]/g, letter => `_${letter.toLowerCase()}`))
  if (next.join?.partition !== before.join?.partition) changed.push('partition')
  return [...new Set(changed)]
}

/** Logs which changes were not applied, and how to apply them. Returns the same messages, for the response to the reload request. */
export function warnOfRestartSettings(before: AgentConfig, next: AgentConfig, logger: Logger): string[] {
  // Leave the agent's ACL tokens out of the comparison, because a reload applies them.
  const { tokens } = next.acl
  const keys = settingsThatNeedRestart({ ...before, acl: { ...before.acl, tokens } }, next)
  const needRestart = 'changed settings need a restart of the agent'
  if (keys.length > 0) logger.warn({ keys }, needRestart)
  const notes = keys.length > 0 ? [`${needRestart}: ${keys.join(', ')}`] : []
  if (isDeepStrictEqual(before.configEntries, next.configEntries)) return notes
  const entriesChanged =
    'config_entries changed: a restart adds missing entries and keeps existing ones; to change those, run: isthmus config write FILE'
  logger.warn(entriesChanged)
  return [...notes, entriesChanged]
}
