/**
 * Applies the rule for revocations to a change of stored config entries. A command marks what it revokes or opens
 * (mesh/access/revocations.ts), and the change of any other writer is edited so that it opens nothing revoked (mesh/access/keep-closed.ts).
 */
import { keepClosed, type KeptClosed } from '../../../../mesh/access/keep-closed.ts'
import {
  type Change,
  type Entries,
  markEvent,
  marksAfter,
  openingKinds,
  type Revocations,
  revocationsIn,
} from '../../../../mesh/access/revocations.ts'
import type { HistoryEvent } from '../../../../mesh/apply/history.ts'
import type { ConfigEntryKind } from '../../../../mesh/config/config-entry.ts'
import { configEntryName } from '../../../../mesh/validation/config-entry-check.ts'
import type { Compare, CompareRange } from '../../store/store.ts'
import { unchanged } from '../commit.ts'
import { noHistoryWritten } from '../conditions.ts'
import { keys } from '../keys.ts'
import type { Tables } from '../tables/tables.ts'

/** A command's change either revokes the calls that it closes, or lifts the revocations of those it opens. Other writers have no intent. */
export type Intent = 'revokes' | 'lifts'

export interface Ruling extends KeptClosed {
  /** The events to store before the changes, or with them. */
  events: HistoryEvent[]
  /** The conditions under which the ruling holds. */
  compare: Compare[]
  ranges: CompareRange[]
}

/** Call it in each attempt of a commit, with all changes of the transaction. */
export function ruleOn(changes: readonly Change[], intent: Intent | undefined, tables: Tables, datacenter: string): Ruling {
  const asGiven = { changes: [...changes], calls: [], omitsItems: false, events: [], compare: [], ranges: [] }
  if (!changes.some(({ kind }) => openingKinds.includes(kind))) return asGiven
  const read = new Map<string, Compare>()
  const before: Entries = {
    partition: tables.partitionName,
    datacenter,
    names: kind => tables.configEntries(kind).value.map(configEntryName),
    get<K extends ConfigEntryKind>(kind: K, name: string) {
      const key = keys.configEntry(kind, name)
      const entry = tables.configEntry(kind, name).value
      read.set(key, unchanged(key, entry))
      return entry
    },
  }
  const revocations = storedRevocations(tables)
  if (intent) {
    const events = marksAfter(before, changes, revocations, intent === 'revokes').map(markEvent)
    return { ...asGiven, events, compare: [...read.values()] }
  }
  const kept = keepClosed(before, changes, revocations)
  // Another server may store a revocation at the same time.
  return { ...kept, events: [], compare: [...read.values()], ranges: [noHistoryWritten(tables.revision)] }
}

const cache = new WeakMap<object, { index: number; revocations: Revocations }>()

export function storedRevocations(tables: Pick<Tables, 'histories'>): Revocations {
  const { index } = tables.histories
  if (cache.get(tables)?.index !== index) cache.set(tables, { index, revocations: revocationsIn(tables.histories.values()) })
  return cache.get(tables)!.revocations
}
