/**
 * etcd reports the deletion of a range as one event per key. This file finds the deleted prefixes in such events, so that the in-memory
 * copies (the mirror and the catalog's tables) can remove each prefix in one step.
 */
import type { WatchEvent } from '../store.ts'
import { spanOf } from '../watch-hub.ts'
import type { Mirror } from './mirror.ts'
import { sharedLength } from './requests.ts'

/** With fewer keys than this, deletions are applied one by one. */
const minKeys = 256

/** Disjoint prefixes under which a revision deletes every record and puts none. `events` are in key order, and not yet in the mirror. */
export function* findDeletedPrefixes(events: readonly WatchEvent[], mirror: Mirror): Generator<void, string[]> {
  const found: string[] = []
  const groups = [events]
  for (let group = groups.pop(); group; group = groups.pop()) {
    if (group.length < minKeys) continue
    const first = group[0]!.key
    const prefix = first.slice(0, sharedLength(first, group.at(-1)!.key))
    // Report only prefixes within one kind of record (`KIND/...`): the catalog's tables cannot use a shorter prefix.
    if (prefix.includes('/') && (yield* deletesAll(group, mirror.under(prefix)))) {
      found.push(prefix)
      continue
    }
    // Split by the next character.
    for (let start = 0; start < group.length;) {
      const { key } = group[start]!
      const end = key === prefix ? start + 1 : spanOf(group, key.slice(0, prefix.length + 1))[1]
      groups.push(group.slice(start, end))
      start = end
      yield
    }
  }
  return found
}

function* deletesAll(events: readonly WatchEvent[], records: Iterable<{ key: string }>): Generator<void, boolean> {
  let count = 0
  for (const { key } of records) {
    const event = events[count++]
    if (event?.key !== key || event.value !== null) return false
    yield
  }
  return count === events.length
}
