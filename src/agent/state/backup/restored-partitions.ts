/**
 * Decides what a restore does with each admin partition. A partition is a credential like a token: a deleted one returns only on request,
 * and one that was created since the backup stays. A new partition of a deleted one's name is another partition.
 */
import { type AdviceText, advised, isthmus } from '../../../lib/text/advice.ts'
import { MeshError } from '../../../lib/errors.ts'
import { listed } from '../../../lib/text/listed.ts'
import { keys } from '../catalog/keys.ts'
import { placeOf } from '../store/partition-store.ts'
import { partitionIn } from './credentials.ts'
import type { Comparison } from './kept-credentials.ts'

/**
 * - `remaining`: the store and the backup have the same partition. It is restored like the default partition.
 * - `replaced`: the partition comes from the backup, with its credentials.
 * - `untouched`: the store's partition stays as it is.
 * - `absent`: no partition has the name afterwards.
 */
export type PartitionOutcome = 'remaining' | 'replaced' | 'untouched' | 'absent'

export const isPartition = (key: string) => key.startsWith(keys.partition(''))

/** Returns the partition that a record describes or belongs to, unless that is the default one. */
export function partitionOfKey(key: string): string | undefined {
  return isPartition(key) ? key.slice(keys.partition('').length) : placeOf(key)?.partition
}

export interface RestoredPartitions {
  outcomeOf: (name: string | undefined) => PartitionOutcome
  /** The backup's partitions that do not return. */
  omitted: string[]
  notes: AdviceText[]
}

/** Throws if a partition cannot return, because its name is taken. */
export function restoredPartitions({ present, saved, isNewerHere, withDeleted }: Comparison): RestoredPartitions {
  const decide = (name: string): PartitionOutcome => {
    const [own, other] = [partitionIn(present, name), partitionIn(saved, name)]
    if (own !== undefined && own === other) return 'remaining'
    if (!isNewerHere(keys.partition(name))) return other ? 'replaced' : 'absent'
    const isTaken = present.has(keys.partition(name))
    if (!withDeleted || !other) return isTaken ? 'untouched' : 'absent'
    if (!isTaken) return 'replaced'
    throw new MeshError(
      'conflict',
      advised`nothing was restored, because the backup's partition ${name} cannot return while another partition has its name; omit --with-deleted, or first run: ${isthmus`partition delete ${name} --force`}`,
    )
  }
  const names = [...new Set([...present.keys(), ...saved.keys()].filter(isPartition).map(key => partitionOfKey(key)!))]
  const outcomes = new Map(names.map(name => [name, decide(name)]))
  const having = (...wanted: PartitionOutcome[]) => names.filter(name => wanted.includes(outcomes.get(name)!))
  const omitted = having('untouched', 'absent').filter(name => partitionIn(saved, name))
  const [kept, deleted] = [having('untouched'), having('absent')].map(each => each.filter(name => partitionIn(present, name)))
  const note = (text: string, named: string[] = []) => (named.length === 0 ? [] : [`${text}: ${listed(named)}.`])
  return {
    outcomeOf: name => (name === undefined ? 'remaining' : (outcomes.get(name) ?? 'absent')),
    omitted,
    notes: [
      ...note('These partitions are not in the archive, and were deleted with all that was in them', deleted),
      ...note('Partitions that were created after the backup stay as they are', kept),
      ...note('Partitions that were deleted after the backup stay deleted', omitted),
    ],
  }
}
