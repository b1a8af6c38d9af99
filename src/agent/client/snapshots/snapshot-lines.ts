/**
 * Reads a proxy's snapshot as lines of text, from a server or from a file. Only the fields that identify a resource are parsed, so that
 * this agent drops nothing that a newer server sends to a newer proxy.
 */
import type { SyncMarker } from '../../../mesh/snapshot/snapshot.ts'
import { SnapshotReader, type ResourceLine, type SnapshotReaderOptions } from '../../../wire/snapshots/snapshot-reader.ts'

export interface SnapshotText {
  /** Resources by `kind/name`. The map is never modified. */
  resources: ReadonlyMap<string, ResourceText>
  revision: number
  /** When a server last confirmed the snapshot, by the wall clock. */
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

/** Parses the lines, without dropping unknown fields. */
export function valuesOf({ resources }: SnapshotText): Map<string, { kind: string; value: unknown }> {
  return new Map(
    Array.from(resources, ([key, { kind, text }]) => {
      const { current, value } = JSON.parse(text) as ResourceLine
      return [key, { kind, value: current ?? value }]
    }),
  )
}

/** Formats a `sync` line. In a cache file, it has only the revision. */
export function syncText(revision: number, more: Pick<SyncMarker, 'ageMs' | 'asks' | 'nowMs' | 'namesKey'> = {}): string {
  return JSON.stringify({ kind: 'sync', revision, ...more })
}

/** Returns the lines for changed and deleted resources, and updates `sent` to match. */
export function difference(sent: Map<string, string>, current: readonly (readonly [string, ResourceText])[]): string[] {
  const lines: string[] = []
  for (const [key, { version, text }] of current) {
    if (sent.get(key) === version) continue
    sent.set(key, version)
    lines.push(text)
  }
  if (sent.size === current.length) return lines
  const present = new Set(current.map(([key]) => key))
  for (const key of sent.keys()) {
    if (present.has(key)) continue
    sent.delete(key)
    const at = key.indexOf('/')
    lines.push(JSON.stringify({ kind: key.slice(0, at), name: key.slice(at + 1), version: '', value: null }))
  }
  return lines
}

type Resources = SnapshotText['resources']

export function isSame(before: Resources, after: Resources): boolean {
  return before.size === after.size && [...after].every(([key, { version }]) => before.get(key)?.version === version)
}

/**
 * Whether the rules differ between two snapshots. Two differences are ignored: changed endpoints, and a `name` resource without an upstream
 * that only one snapshot has, because such resources come and go with their subscriptions.
 */
export function hasNewRules(before: Resources, after: Resources): boolean {
  const differs = (one: Resources, other: Resources) =>
    [...one].some(([key, each]) => {
      const counterpart = other.get(key)
      return counterpart ? each.kind !== 'endpoints' && counterpart.version !== each.version : each.kind !== 'name' || isUsable(each)
    })
  return differs(after, before) || differs(before, after)
}

/** True for a `name` resource that has an upstream. */
export function isUsable({ text }: ResourceText): boolean {
  return text.includes('"upstream":')
}
