/**
 * Caches the objects of the large records that this process has written last. The audit log and the tables then need not parse them, and
 * get the objects that the writer has derived from the previous version (lib/collections/json-versions.ts).
 */

const limits = { leastBytes: 8 * 1024, records: 8 }
const decoder = new TextDecoder()
/** Newest first. A record is found by its bytes, so an outdated or uncommitted one is harmless. */
const written: { bytes: Uint8Array; record: object }[] = []
const copies = new WeakSet<object>()

/** `record` must be what parsing `bytes` would give, and must not be modified afterwards. */
export function rememberRecord(bytes: Uint8Array, record: object): void {
  if (bytes.length >= limits.leastBytes && written.unshift({ bytes, record }) > limits.records) written.pop()
}

/** Parses a stored value. The caller may set members of the result, but must not modify its parts. */
export function parseRecord(bytes: Uint8Array): unknown {
  const known = bytes.length >= limits.leastBytes && written.find(each => Buffer.compare(each.bytes, bytes) === 0)
  if (!known) return JSON.parse(decoder.decode(bytes))
  const copy = { ...known.record }
  copies.add(copy)
  return copy
}

/** True if `parseRecord` has taken this record from the cache. */
export function wasRemembered(record: object): boolean {
  return copies.has(record)
}
