/**
 * Serializes the lines of a snapshot. Proxies drop fields that they do not know, so a resource that earlier releases would misread is sent
 * in two forms: unchanged in `current`, and downgraded for those releases in `value` (snapshot-downgrades.ts).
 */
import type { SnapshotLine } from '../../mesh/snapshot/snapshot.ts'
import { downgrades, type Downgrade } from './snapshot-downgrades.ts'
import { snapshotLineLimits } from './snapshot-reader.ts'

/**
 * The resource kinds that describe other services, whose owners can make them arbitrarily large. A proxy that lacks one fails only the
 * calls to that service.
 */
const ofOtherServices = new Set<SnapshotLine['kind']>(['endpoints', 'upstream', 'chain', 'name', 'exported', 'internal'])

/**
 * Serializes a line, with its line break. An oversized resource of another service is left out, because the proxy would refuse the whole
 * snapshot, including its intentions.
 */
export function snapshotText(line: SnapshotLine): string {
  const text = lineText(line)
  if (line.kind === 'sync' || !ofOtherServices.has(line.kind)) return `${text}\n`
  if (line.name.length > snapshotLineLimits.nameLength) return ''
  return `${Buffer.byteLength(text) < snapshotLineLimits.length ? text : JSON.stringify({ ...line, version: '', value: null })}\n`
}

function lineText(line: SnapshotLine): string {
  if (line.kind === 'sync' || line.value === null) return JSON.stringify(line)
  const rows: readonly Downgrade<unknown>[] = downgrades[line.kind] ?? []
  const used = rows.filter(row => row.isUsedBy(line.value))
  if (used.length === 0) return JSON.stringify(line)
  const value = used.reduce<unknown>((each, row) => row.inEarlierTerms(each), line.value)
  return JSON.stringify({ ...line, value, ...(!used.some(row => row.omitsCurrent) && { current: line.value }) })
}
