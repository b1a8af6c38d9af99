/**
 * Serializes the lines of a snapshot. Proxies drop members that they do not know, so a resource that earlier releases would misread is sent in two
 * forms: `current` as it is, and `value` in their terms (snapshot-downgrades.ts).
 */
import type { SnapshotLine } from '../mesh/snapshot/snapshot.ts'
import { downgrades, type Downgrade } from './snapshot-downgrades.ts'
import { snapshotLineLimits } from './snapshot-reader.ts'

/** These describe other services, which can make them as large as they like. A proxy that lacks one only fails the calls to that service. */
const ofOtherServices = new Set<SnapshotLine['kind']>(['endpoints', 'upstream', 'chain', 'name', 'exported', 'internal'])

/** Returns whole lines. A resource of another service that a proxy cannot read is left out: the proxy would refuse its intentions with it. */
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
