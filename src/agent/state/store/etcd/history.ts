/**
 * Checks whether etcd still has the history that this server has followed. Revisions alone cannot show that, because a restored etcd reuses
 * the same numbers for other writes. But each write puts a unique id into the key `head`, and between two writes, records change only when
 * their leases expire.
 */
import { etcdApi } from '../../../../wire/grpc/etcd-api.ts'
import type { RangeRequest } from '../../../../wire/gen/etcd.ts'
import type { Connection } from './connection.ts'
import { Refusal } from './errors.ts'
import type { KeySpace } from './key-space.ts'
import type { Mirror } from './mirror.ts'
import { readRevision, readValue } from './requests.ts'

/** The newest write of the store. */
export interface Head {
  /** The etcd revision of the write. */
  revision: number
  id: string
}

/** The state of a server's mirror as of the etcd revision `seen`. */
export interface Position {
  seen: number
  head: Head
  mirror: Mirror
}

/** The result of a history comparison. `compacted` means that etcd has dropped the revision, so it cannot be compared. */
export type Verdict = 'same' | 'replaced' | 'compacted'

const answerMs = 5000

/**
 * Compares this server's mirror with what etcd had at the revision `seen`. Comparing the number of records also detects a deletion that the
 * watch omitted.
 */
export async function judgeHistory(connection: Connection, keys: KeySpace, { seen, head, mirror }: Position): Promise<Verdict> {
  const { size } = mirror
  const leased = seen > head.revision ? mirror.leasedKeys() : []
  const read = (request: RangeRequest) => connection.call(etcdApi.range, { ...request, revision: seen }, answerMs)
  try {
    const [written, all, ...held] = await Promise.all([
      read(readValue(keys.head)),
      read({ ...keys.records(''), limit: 1, revision: seen, keysOnly: true }),
      ...leased.map(key => read(readRevision(keys.record(key)))),
    ])
    const [found] = written.kvs
    return found && isSameHead(headIn(found), head) && all.count === size && held.every(({ kvs }) => kvs.length > 0) ? 'same' : 'replaced'
  } catch (error) {
    if (!(error instanceof Refusal && error.isCompacted)) throw error
    return error.message.includes('future revision') ? 'replaced' : 'compacted'
  }
}

export function headIn({ modRevision, value }: { modRevision: number; value: Buffer }): Head {
  return { revision: modRevision, id: value.toString('latin1') }
}

export function isSameHead(a: Head, b: Head): boolean {
  return a.revision === b.revision && a.id === b.id
}
