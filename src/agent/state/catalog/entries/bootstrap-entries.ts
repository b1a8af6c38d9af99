/** Writes the config entries of the agent's configuration that are missing. Existing ones are kept, because the API may have changed them. */
import { MeshError } from '../../../../lib/errors.ts'
import type { Logger } from '../../../../lib/log.ts'
import { configEntryName, normaliseConfigEntry } from '../../../../mesh/validation/config-entry-check.ts'
import { parseConfigEntry } from '../../../../mesh/config/config-entry.ts'
import { actingAs } from '../../../lib/actor.ts'
import type { ConfigEntries } from './config-entries.ts'
import { partitionOfEntry } from '../../../../mesh/config/entry-partition.ts'
import { defaultPartition, otherPartition } from '../../../../mesh/names/partition-name.ts'

export async function bootstrapEntries(
  inputs: readonly Record<string, unknown>[],
  configEntries: ConfigEntries,
  logger: Logger,
): Promise<void> {
  const kept: string[] = []
  for (const [i, input] of inputs.entries()) {
    const partition = otherPartition(partitionOfEntry(input), defaultPartition)
    if (partition !== undefined) {
      throw new MeshError(
        'invalid',
        `config_entries.bootstrap[${i}]: only entries of the default partition are written at the start; write this one with: isthmus config write --partition ${partition} FILE`,
      )
    }
    const parsed = parseConfigEntry(input, defaultPartition)
    if (!parsed.ok) {
      const problems = parsed.issues.map(issue => (issue.path === '' ? issue.message : `${issue.path}: ${issue.message}`))
      throw new MeshError('invalid', `config_entries.bootstrap[${i}]: ${problems.join('; ')}`)
    }
    const entry = normaliseConfigEntry(parsed.value)
    const stored = configEntries.compare(entry)
    if (stored === 'missing')
      await actingAs({ operation: 'config write', name: 'the configuration file' }, () => configEntries.write(entry))
    else if (stored === 'different') kept.push(`${entry.kind}/${configEntryName(entry)}`)
  }
  if (kept.length === 0) return
  logger.warn(
    { entries: kept },
    'these entries of config_entries.bootstrap differ from the stored ones, which were kept; change them with: isthmus config write FILE',
  )
}
