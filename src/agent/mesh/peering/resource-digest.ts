/**
 * Hashes of the resources sent in one direction of a stream. The exporter records what it sent and the importer what it accepted, in the
 * same order, so the digests match unless something was lost, refused or changed. Services are grouped into buckets by name; only changed
 * buckets are hashed again.
 */
import { createHash } from 'node:crypto'
import { serviceBuckets, bucketBytes, bucketCount, buckets, checksumBytes } from '../../../wire/peering/freshness.ts'
import { sidecarSuffix } from '../../../mesh/names/service-name.ts'
import { typeUrls } from '../../../wire/peering/peer-stream.ts'

export interface ResourceHash {
  /** The resource id, in the spelling in which it was sent. */
  id: string
  hash: Buffer
  /**
   * Whether the resource was sent empty, which deletes it. The entry stays until the service list drops the name, so that a lost deletion
   * is noticed, too.
   */
  empty: boolean
}

export interface ResourceDigest {
  /** Hashes by bucket, then by lower-case id. The map is sparse, because most buckets stay unused. */
  buckets: Map<number, Map<string, ResourceHash>>
  /** The concatenated hashes of all buckets, outdated for those in `changed`; undefined while it is not needed. */
  digest: Buffer | undefined
  checksum?: Buffer | undefined
  changed: Set<number>
  /** Total number of entries in all buckets. */
  size: number
}

export function newResourceDigest(): ResourceDigest {
  return { buckets: new Map(), digest: undefined, changed: new Set(), size: 0 }
}

export function foldId(id: string): string {
  return id.toLowerCase()
}

/** The bucket of a resource. For services: FNV-1a over the UTF-16 code units of the lower-case name. Both peers must compute the same. */
export function bucketOf(url: string, id: string): number {
  if (url === typeUrls.list) return buckets.list
  if (url === typeUrls.bundle) return buckets.bundle
  if (url === typeUrls.addresses) return buckets.addresses
  const key = foldId(id)
  let hash = 0x811c9dc5
  for (let i = 0; i < key.length; i += 1) hash = Math.imul(hash ^ key.charCodeAt(i), 0x01000193)
  return ((hash >>> 16) ^ hash) & (serviceBuckets - 1)
}

/** Every type but services has a single resource, whatever its id. */
function keyOf(url: string, id: string): string {
  return url === typeUrls.service ? foldId(id) : ''
}

/** Records a resource; returns the entry before and after. */
export function recordHash(
  resourceDigest: ResourceDigest,
  url: string,
  id: string,
  value: Uint8Array,
): { before: ResourceHash | undefined; after: ResourceHash } {
  const bucket = bucketOf(url, id)
  const key = keyOf(url, id)
  const known = resourceDigest.buckets.get(bucket)
  const entries = known ?? new Map<string, ResourceHash>()
  if (!known) resourceDigest.buckets.set(bucket, entries)
  const before = entries.get(key)
  if (!before) resourceDigest.size += 1
  const hash = createHash('sha256').update(`${url} ${key}\0`).update(value).digest()
  const after = { id, hash, empty: value.length === 0 }
  entries.set(key, after)
  resourceDigest.changed.add(bucket)
  return { before, after }
}

export function entryOf(resourceDigest: ResourceDigest, url: string, id: string): ResourceHash | undefined {
  return resourceDigest.buckets.get(bucketOf(url, id))?.get(keyOf(url, id))
}

export function forget(resourceDigest: ResourceDigest, url: string, id: string): void {
  const bucket = bucketOf(url, id)
  if (!resourceDigest.buckets.get(bucket)?.delete(keyOf(url, id))) return
  resourceDigest.size -= 1
  resourceDigest.changed.add(bucket)
}

/** Drops the services that the list of exported services does not name. */
export function applyList(resourceDigest: ResourceDigest, keep: (id: string) => boolean): void {
  for (const [bucket, entries] of resourceDigest.buckets) {
    if (bucket >= serviceBuckets) continue
    for (const key of entries.keys()) {
      if (keep(key)) continue
      entries.delete(key)
      resourceDigest.changed.add(bucket)
      resourceDigest.size -= 1
    }
  }
}

/**
 * Returns a test for whether a resource id survives a service list with these names: it must be a listed name, or the virtual proxy of one.
 */
export function keptBy(names: readonly string[]): (id: string) => boolean {
  const listed = new Set(names.map(foldId))
  return id => {
    const key = foldId(id)
    return listed.has(key) || (key.endsWith(sidecarSuffix) && listed.has(key.slice(0, -sidecarSuffix.length)))
  }
}

/** Ids of the services in a bucket. */
export function* idsIn(resourceDigest: ResourceDigest, bucket: number): Generator<string> {
  for (const { id } of resourceDigest.buckets.get(bucket)?.values() ?? []) yield id
}

/** The hashes of all buckets. The buffer is valid until the next call. */
export function digestOf(resourceDigest: ResourceDigest): Buffer {
  const outdated = resourceDigest.digest ? resourceDigest.changed : resourceDigest.buckets.keys()
  const digest = (resourceDigest.digest ??= Buffer.alloc(bucketCount * bucketBytes))
  for (const bucket of outdated) writeSum(digest, bucket, resourceDigest.buckets.get(bucket))
  if (resourceDigest.changed.size > 0) resourceDigest.checksum = undefined
  resourceDigest.changed.clear()
  return digest
}

/** The digest of fewer resources is not kept beside its checksum, because it takes 8 kB and is quick to compute. */
const minKeptSize = 32

/** Condenses the hashes of all buckets into one. */
export function checksumOf(resourceDigest: ResourceDigest): Buffer {
  if (!resourceDigest.checksum || resourceDigest.changed.size > 0)
    resourceDigest.checksum = createHash('sha256').update(digestOf(resourceDigest)).digest().subarray(0, checksumBytes)
  if (resourceDigest.size < minKeptSize) resourceDigest.digest = undefined
  return resourceDigest.checksum
}

/** Writes the hash of one bucket; zeros if it is empty. */
function writeSum(digest: Buffer, bucket: number, entries: Map<string, ResourceHash> | undefined): void {
  const at = bucket * bucketBytes
  if (entries === undefined || entries.size === 0) {
    digest.fill(0, at, at + bucketBytes)
    return
  }
  const sum = createHash('sha256')
  for (const hash of Array.from(entries.values(), entry => entry.hash).sort((a, b) => a.compare(b))) sum.update(hash)
  sum.digest().copy(digest, at, 0, bucketBytes)
}

/** Buckets in which two digests differ. */
export function differing(ours: Uint8Array, theirs: Uint8Array): number[] {
  const found: number[] = []
  // Fast path: digests are almost always equal.
  if (Buffer.compare(ours, theirs) === 0) return found
  for (let bucket = 0; bucket < bucketCount; bucket += 1) {
    const at = bucket * bucketBytes
    for (let i = at; i < at + bucketBytes; i += 1) {
      if (ours[i] === theirs[i]) continue
      found.push(bucket)
      break
    }
  }
  return found
}
