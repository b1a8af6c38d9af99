/** Serializes the lines of a snapshot. */
import type { SnapshotLine } from '../../mesh/snapshot/snapshot.ts'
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
  const text = JSON.stringify(line)
  if (line.kind === 'sync' || !ofOtherServices.has(line.kind)) return `${text}\n`
  if (line.name.length > snapshotLineLimits.nameLength) return ''
  return `${Buffer.byteLength(text) < snapshotLineLimits.length ? text : JSON.stringify({ ...line, version: '', value: null })}\n`
}
