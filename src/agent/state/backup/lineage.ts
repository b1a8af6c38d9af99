/**
 * Compares the history of a backup with that of the store. Indexes are comparable only within one generation, so a server stores how far
 * it knows each earlier generation, and which credentials existed at that point.
 *
 * For example, a new host restores Monday's backup, and then Tuesday's. The two histories have forked on Monday. A token that only
 * Tuesday's backup has was either deleted on the new host or created on the old one, and Monday's credentials tell which.
 */
import { putRecord } from '../catalog/commit.ts'
import { generationIn } from '../catalog/generation.ts'
import { keys } from '../catalog/keys.ts'
import { parseRecord } from '../store/large-records.ts'
import type { Op } from '../store/store.ts'
import { type Credentials, credentialsIn, recordAt, type Records } from './credentials.ts'

/** The contents of a store or a backup, as of an index. */
export interface State {
  records: Records
  index: number
}

interface Ancestor {
  index: number
  /** Absent if they do not fit into a record. */
  credentials?: Credentials | undefined
}

/** `older`: the store knows all of the backup's history. `newer`: the backup knows all of the store's, or is of another cluster. */
export type BackupOrder = 'older' | 'forked' | 'newer'

const maxCredentials = 25_000

const generationOf = ({ records }: State) => generationIn(records.get(keys.generation()))

export function isSameCluster(a: Records, b: Records): boolean {
  const idIn = (records: Records) => recordAt<{ clusterId?: string }>(records, keys.caConfiguration())?.clusterId
  return idIn(a) === idIn(b)
}

/** Returns the known generations, including the state's own. */
function ancestorsOf(state: State): Map<number, Ancestor> {
  const ancestors = new Map<number, Ancestor>()
  for (const [key, { value }] of state.records)
    if (key.startsWith(keys.ancestor(''))) ancestors.set(Number(key.slice(keys.ancestor('').length)), parseRecord(value) as Ancestor)
  const credentials = credentialsIn(state.records)
  const fits = Object.keys(credentials).length <= maxCredentials
  return ancestors.set(generationOf(state), { index: state.index, ...(fits && { credentials }) })
}

/** Returns the credentials that both histories have had, each as of the latest point that they have in common. */
export function commonCredentials(present: State, saved: State): Credentials | undefined {
  const other = ancestorsOf(saved)
  const common = [...ancestorsOf(present)]
    .filter(([generation]) => other.has(generation))
    .sort(([a], [b]) => a - b)
    .map(([generation, own]) => (own.index < other.get(generation)!.index ? own : other.get(generation)!).credentials)
  return common.length > 0 && common.every(Boolean) ? (Object.assign({}, ...common) as Credentials) : undefined
}

export function orderOf(present: State, saved: State): BackupOrder {
  if (!isSameCluster(present.records, saved.records)) return 'newer'
  const knows = (state: State, other: State) => (ancestorsOf(state).get(generationOf(other))?.index ?? -1) >= other.index
  if (knows(present, saved)) return 'older'
  if (knows(saved, present)) return 'newer'
  if (commonCredentials(present, saved)) return 'forked'
  // Without a known fork, only a later generation may bring back credentials.
  return generationOf(saved) > generationOf(present) ? 'newer' : 'older'
}

/** Returns the writes by which a store in the given generation knows the histories of all these states. */
export function lineageWrites(states: readonly State[], generation: number): Op[] {
  const oldestFirst = states.flatMap(each => [...ancestorsOf(each)]).sort(([, a], [, b]) => a.index - b.index)
  return [...new Map(oldestFirst)].flatMap(([each, ancestor]) => (each === generation ? [] : putRecord(keys.ancestor(each), ancestor)))
}
