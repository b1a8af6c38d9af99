/** Reads the whole store from etcd, as of one revision. */
import { etcdApi } from '../../../../wire/grpc/etcd-api.ts'
import type { KeyValue } from '../../../../wire/gen/etcd.ts'
import type { Connection } from './connection.ts'
import { headIn, type Position } from './history.ts'
import type { KeySpace } from './key-space.ts'
import { Mirror, type MirroredEntry } from './mirror.ts'
import { readValue } from './requests.ts'
import { Revisions } from './revisions.ts'

export interface Contents extends Position {
  revisions: Revisions
  /** The revision in the store's numbering. The inherited field `seen` is in etcd's numbering (revisions.ts). */
  revision: number
}

const pageBytes = 2 * 1024 * 1024
const pageMs = 10_000
const answerMs = 2000

/** Reads all records. Unchanged records reuse the entries of `known`. */
export async function readContents(connection: Connection, keys: KeySpace, known: Mirror): Promise<Contents> {
  // Read `head` first, so that a restore of etcd during the paged reads is detected like any other.
  const { header, kvs } = await connection.call(etcdApi.range, readValue(keys.head), answerMs)
  const seen = header!.revision
  const [stored] = (await connection.call(etcdApi.range, { ...readValue(keys.revisions), revision: seen }, answerMs)).kvs
  if (!kvs[0] || !stored) throw new Error('its data are gone')
  const revisions = Revisions.decode(stored.value, stored.modRevision)
  const mirror = new Mirror()
  let newest = 0
  let { key } = keys.everything
  for (let limit = 64, more = true; more;) {
    const page = await connection.call(etcdApi.range, { ...keys.everything, key, limit, revision: seen, keysOnly: false }, pageMs)
    let bytes = 0
    for (const each of page.kvs) {
      bytes += each.key.length + each.value.length
      newest = Math.max(newest, each.modRevision)
      const name = keys.nameOf(each.key)
      if (name === undefined) continue
      const entry = entryOf(name, each, revisions)
      const before = known.get(name)
      mirror.put(before && isSameEntry(before, entry) ? before : entry)
    }
    more = page.more
    if (more) key = Buffer.concat([page.kvs.at(-1)!.key, Buffer.from([0])])
    limit = Math.min(10_000, Math.max(16, Math.floor((limit * pageBytes) / (bytes + 1))))
  }
  return { seen, head: headIn(kvs[0]), mirror, revisions, revision: revisions.toStore(newest) }
}

/**
 * True if the contents still have every record of `known`, and each new or changed record is newer than `revision`. In that case no
 * blocking-query index can decrease.
 */
export function onlyAdds({ mirror }: Contents, known: Mirror, revision: number): boolean {
  for (const { key } of known.under('')) if (!mirror.get(key)) return false
  for (const entry of mirror.under('')) if (entry.modRevision <= revision && known.get(entry.key) !== entry) return false
  return true
}

export function entryOf(key: string, kv: KeyValue, revisions: Revisions): MirroredEntry {
  const { createRevision, modRevision, value, lease } = kv
  return { key, value, createRevision: revisions.toStore(createRevision), modRevision: revisions.toStore(modRevision), lease }
}

function isSameEntry(a: MirroredEntry, b: MirroredEntry): boolean {
  return (
    a.modRevision === b.modRevision &&
    a.createRevision === b.createRevision &&
    a.lease === b.lease &&
    Buffer.compare(a.value, b.value) === 0
  )
}
