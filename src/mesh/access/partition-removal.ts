/** Removes the access of a deleted partition from a config entry, so that a new partition of its name inherits none. Its denials stay. */
import { isEmptyIntentions } from '../config/intention-entry.ts'
import type { ConfigEntry } from '../config/config-entry.ts'
import { grantsAccess } from '../sharing/shares.ts'

/** Takes an entry as it is written. Returns the same object if the entry grants that partition nothing, and undefined if nothing remains. */
export function withoutPartition(entry: ConfigEntry, partition: string): ConfigEntry | undefined {
  const isOf = (origin: { peer?: string | undefined; partition?: string | undefined }) => !origin.peer && origin.partition === partition
  if (entry.kind === 'exported-services' && entry.services.some(row => row.consumers.some(isOf))) {
    const services = entry.services
      .map(row => ({ ...row, consumers: row.consumers.filter(each => !isOf(each)) }))
      .filter(row => row.consumers.length > 0)
    return services.length > 0 || entry.meta ? { ...entry, services } : undefined
  }
  if (entry.kind === 'service-intentions' && entry.sources.some(each => isOf(each) && grantsAccess(each))) {
    const rest = { ...entry, sources: entry.sources.filter(each => !isOf(each) || !grantsAccess(each)) }
    return isEmptyIntentions(rest) ? undefined : rest
  }
  if (entry.kind === 'sameness-group' && entry.members.some(isOf)) return { ...entry, members: entry.members.filter(each => !isOf(each)) }
  return entry
}
