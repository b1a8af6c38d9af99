/**
 * Reads the snapshot of a proxy as text, whether it comes from a server or from a file. Only what identifies a resource is parsed, so that this agent
 * passes on what a newer server says to a newer proxy.
 */
import type { SyncMarker } from '../../../mesh/plan/snapshot.ts'
import { SnapshotReader, type SnapshotReaderOptions } from '../../../wire/snapshot-reader.ts'

export interface SnapshotText {
  /** By kind and name. Never modified. */
  resources: ReadonlyMap<string, ResourceText>
  revision: number
  /** When a server last confirmed it (wall clock). */
  confirmedAtMs: number
}

export interface ResourceText {
  kind: string
  version: string
  /** The whole line, without the line break. */
  text: string
}

export function textReader(
  onSync: SnapshotReaderOptions<ResourceText>['onSync'],
  held?: SnapshotText['resources'],
): SnapshotReader<ResourceText> {
  return new SnapshotReader({
    decode: ({ kind, version }, text) => ({ kind, version, text }),
    sizeOf: ({ text }) => text.length,
    held,
    onSync,
  })
}

export function lengthOf(resources: ReadonlyMap<string, ResourceText>): number {
  let length = 0
  for (const { text } of resources.values()) length += text.length
  return length
}

/** In files, only the revision is given. */
export function syncText(revision: number, more: Pick<SyncMarker, 'ageMs' | 'asks' | 'nowMs'> = {}): string {
  return JSON.stringify({ kind: 'sync', revision, ...more })
}
