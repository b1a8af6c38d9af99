/**
 * Checks the peer's digests, and tracks when and by which evidence each imported service was last confirmed (mesh/peering/freshness.ts). A
 * digest has one hash for each bucket of exported resources. It covers the resources that were received before it on the same stream, so it
 * is compared at once. It confirms a service only once that service is stored. The confirmation is dated at the digest request, so that
 * network delay never makes data look fresher. A bucket whose hash differs is requested again, and resources that then arrive changed count
 * as repairs.
 */
import { freshnessLimits, type Confirmed, type Evidence } from '../../../mesh/peering/freshness.ts'
import { buckets, checksumBytes } from '../../../wire/peering/freshness.ts'
import { typeUrls } from '../../../wire/peering/peer-stream.ts'
import type { Item } from './import-queue.ts'
import {
  applyList,
  differing,
  digestOf,
  entryOf,
  foldId,
  forget,
  keptBy,
  newResourceDigest,
  recordHash,
  bucketOf,
  type ResourceDigest,
  checksumOf,
} from './resource-digest.ts'
import type { Now } from './session-state.ts'

/** Wait before a differing bucket is requested again. It doubles after each failure, since a refused resource stays different. */
const firstAskMs = 10_000
const maxAskMs = 16 * 60_000
/**
 * Limit of the service names, including those without instances, that a peer may send before it must drop some through its service list.
 * The limit is more than twice the number of services that a peer may export.
 */
const maxNames = 32_768

interface BucketState {
  agreedMs: number
  disagreedMs: number
  /** Whether the bucket was requested again and has not matched since. */
  asked: boolean
  nextAskMs: number
  waitMs: number
}

export interface DigestCheck {
  /** Whether the peer sends digests on this stream. */
  confirms: boolean
  /** Hashes of what was accepted on this stream. */
  resourceDigest: ResourceDigest
  /** Buckets that differed at least once on this stream. */
  buckets: Map<number, BucketState>
  /** When the last compared digest was requested. That digest confirmed every bucket that is not in `buckets`. */
  comparedMs: number
  /**
   * Monotonic times of the latest digest requests, by request number. `digestRequest` is the last number used, and `nextRequestMs` is when
   * the next request is due.
   */
  requests: Map<number, number>
  digestRequest: number
  nextRequestMs: number
  /** Confirmations from sources other than this stream's digests, by lower-case service id. Only stored services are included. */
  services: Map<string, Confirmed>
  /** Lower-case ids of the services that were accepted but are not stored yet. */
  pending: Set<string>
  /** The last time that everything exported by the peer was confirmed. */
  whole: Confirmed | undefined
  contradictedMs: number
  /** The request time of a digest that matched while some resources were not stored yet. */
  agreedMs: number | undefined
  openedMs: number
  lastHeartbeatMs: number
  /** Repaired resources and differing digests since this process started. */
  repairs: number
  disagreements: number
  /** Names of the peer's services in the store, read just before the message that is handled next. */
  held: readonly string[] | undefined
}

/** Delay of the first digest request after the stream opened, so that the initial data is sent first. */
const firstRequestMs = 1000
/** Digest requests whose late answers still count. */
const maxRequests = 8

/** State for a new stream: ages carry over, digests start again. */
export function newDigestCheck(now: Now, before?: DigestCheck): DigestCheck {
  const services = new Map(before?.services)
  // Carry over to each service what the previous stream's digests confirmed.
  for (const id of services.keys()) services.set(id, confirmedOf(before!, id)!)
  return {
    confirms: false,
    resourceDigest: newResourceDigest(),
    buckets: new Map(),
    comparedMs: -Infinity,
    requests: new Map(),
    digestRequest: 0,
    nextRequestMs: Infinity,
    services,
    pending: new Set(),
    whole: before?.whole,
    contradictedMs: before?.contradictedMs ?? -Infinity,
    agreedMs: undefined,
    openedMs: now.monoMs,
    lastHeartbeatMs: now.monoMs,
    repairs: before?.repairs ?? 0,
    disagreements: before?.disagreements ?? 0,
    held: undefined,
  }
}

/** The peer supports digests: start requesting them. */
export function begin(digestCheck: DigestCheck, now: Now): void {
  if (digestCheck.confirms) return
  digestCheck.confirms = true
  digestCheck.nextRequestMs = now.monoMs + firstRequestMs
}

/** The number of the digest request that is due, or undefined. */
export function nextDigestRequest(digestCheck: DigestCheck, now: Now): number | undefined {
  if (now.monoMs < digestCheck.nextRequestMs) return undefined
  digestCheck.nextRequestMs = now.monoMs + freshnessLimits.digestMs
  const digestRequest = (digestCheck.digestRequest += 1)
  digestCheck.requests.set(digestRequest, now.monoMs)
  digestCheck.requests.delete(digestRequest - maxRequests)
  return digestRequest
}

/** When the stored state of a service was last confirmed by the peer. */
export function confirmedOf(digestCheck: DigestCheck, id: string): Confirmed | undefined {
  const known = digestCheck.services.get(foldId(id))
  // While a newer state of the service waits to be stored, digests cover that newer state and do not confirm the stored one.
  if (known === undefined || digestCheck.pending.has(foldId(id))) return known
  const agreedMs = digestCheck.buckets.get(bucketOf(typeUrls.service, id))?.agreedMs ?? digestCheck.comparedMs
  if (agreedMs < known.atMs) return known
  return entryOf(digestCheck.resourceDigest, typeUrls.service, id) ? { atMs: agreedMs, evidence: 'digest' } : known
}

/** When a digest last differed in the bucket of a service. */
export function contradictedMsOf(digestCheck: DigestCheck, id: string): number {
  return digestCheck.buckets.get(bucketOf(typeUrls.service, id))?.disagreedMs ?? -Infinity
}

/**
 * Returns why one more name cannot be accepted, or undefined. A service without instances takes no room in the store, but its hash takes
 * memory.
 */
export function overFull({ resourceDigest }: DigestCheck, { url, id }: Item): string | undefined {
  if (url !== typeUrls.service || resourceDigest.size < maxNames || entryOf(resourceDigest, url, id)) return undefined
  return `a peer may reference ${maxNames} names at most; a list of what is exported drops others`
}

/** Records a resource that was accepted and waits to be stored. */
export function taken(digestCheck: DigestCheck, item: Item, value: Uint8Array, now: Now): void {
  const { resourceDigest, services, pending } = digestCheck
  const { change, url, id } = item
  const asked = digestCheck.buckets.get(bucketOf(url, id))?.asked === true
  if (change.kind === 'service') {
    // Earlier digests confirmed the state that is stored now. Keep that confirmation until the new state is stored.
    const known = confirmedOf(digestCheck, id)
    if (known) services.set(foldId(id), known)
    pending.add(foldId(id))
  }
  const { before, after } = recordHash(resourceDigest, url, id, value)
  const evidence: Evidence = before === undefined || asked ? 'resync' : 'received'
  item.freshness = { hash: after.hash, takenMs: now.monoMs, evidence, repairs: asked && before?.hash.equals(after.hash) !== true }
  if (change.kind !== 'list') return
  const keep = keptBy(change.names)
  applyList(resourceDigest, keep)
  for (const key of services.keys()) if (!keep(key)) services.delete(key)
}

/** Records the outcome of storing a resource. `ok` is false if it was not stored, and `more` is true if a newer state of it is queued. */
export function settled(digestCheck: DigestCheck, { change, url, id, freshness }: Item, ok: boolean, more: boolean): void {
  const { resourceDigest, services, pending } = digestCheck
  if (change.kind === 'service' && !more) pending.delete(foldId(id))
  if (!freshness) {
    if (ok) digestCheck.repairs += 1
    return
  }
  if (!ok) {
    // Drop the hash of the resource that was not stored, so that the digests differ and the peer sends it again.
    if (entryOf(resourceDigest, url, id)?.hash.equals(freshness.hash)) forget(resourceDigest, url, id)
    digestCheck.agreedMs = undefined
    return
  }
  if (freshness.repairs) digestCheck.repairs += 1
  const confirmed = { atMs: freshness.takenMs, evidence: freshness.evidence }
  // A newer service list from the peer may have dropped this service, which is then about to be deleted.
  const kept = change.kind === 'service' && entryOf(resourceDigest, url, id) !== undefined
  // Names from earlier streams also count towards `maxNames`, until a service list from the peer drops them.
  if (kept && (services.size < maxNames || services.has(foldId(id)))) services.set(foldId(id), confirmed)
  // If the peer sends no digests, a stored resource confirms all of the peer's data, but only when no other service waits to be stored.
  if (!digestCheck.confirms && pending.size === 0) digestCheck.whole = confirmed
}

/** Called when the import queue is empty. */
export function idle(digestCheck: DigestCheck): void {
  if (digestCheck.agreedMs === undefined) return
  agree(digestCheck, digestCheck.agreedMs)
  digestCheck.agreedMs = undefined
}

function agree(digestCheck: DigestCheck, atMs: number): void {
  digestCheck.whole = { atMs, evidence: 'digest' }
  digestCheck.contradictedMs = -Infinity
}

/**
 * Applies the result of an audit of the store. `altered` are the services that differ from what was written, and `held` are all that the
 * store has. Call this only while the import queue is empty.
 */
export function audited(digestCheck: DigestCheck, altered: readonly string[], held: readonly string[]): void {
  for (const id of altered) forget(digestCheck.resourceDigest, typeUrls.service, id)
  digestCheck.held = held
}

/**
 * Compares the peer's digest with the resources that were accepted here. Returns the buckets to request again, and the stored services to
 * delete because the peer has none of that name. Such services were left by an earlier stream, or written by another writer. A digest that
 * answers no request of this stream is ignored.
 */
export function compare(
  digestCheck: DigestCheck,
  { digest, answers }: { digest: Uint8Array; answers: number },
  now: Now,
  busy: boolean,
): { ask: number[]; excess: string[] } {
  const { held } = digestCheck
  const askedMs = digestCheck.requests.get(answers)
  if (askedMs === undefined) return { ask: [], excess: [] }
  digestCheck.held = undefined
  const isChecksum = digest.length === checksumBytes
  if (isChecksum && !checksumOf(digestCheck.resourceDigest).equals(digest)) {
    // Something was lost here after the request. The next one gets the whole digest, which shows where.
    digestCheck.nextRequestMs = Math.min(digestCheck.nextRequestMs, askedMs + firstRequestMs)
    return { ask: [], excess: [] }
  }
  const wrong = new Set(isChecksum ? [] : differing(digestOf(digestCheck.resourceDigest), digest))
  const ask: number[] = []
  for (const [i, bucket] of digestCheck.buckets) {
    if (!wrong.has(i))
      Object.assign(bucket, { agreedMs: askedMs, disagreedMs: -Infinity, asked: false, nextAskMs: -Infinity, waitMs: firstAskMs })
  }
  for (const i of wrong) {
    const known = digestCheck.buckets.get(i)
    const bucket: BucketState = {
      ...(known ?? { agreedMs: digestCheck.comparedMs, nextAskMs: -Infinity, waitMs: firstAskMs }),
      disagreedMs: now.monoMs,
      asked: true,
    }
    digestCheck.buckets.set(i, bucket)
    if (now.monoMs < bucket.nextAskMs) continue
    ask.push(i)
    bucket.nextAskMs = now.monoMs + bucket.waitMs
    bucket.waitMs = Math.min(2 * bucket.waitMs, maxAskMs)
  }
  digestCheck.comparedMs = askedMs
  const excess = busy || wrong.has(buckets.list) ? [] : excessOf(digestCheck, held ?? [], wrong)
  if (wrong.size > 0 || excess.length > 0) {
    digestCheck.disagreements += 1
    digestCheck.contradictedMs = now.monoMs
  } else if (busy) digestCheck.agreedMs = askedMs
  else agree(digestCheck, askedMs)
  return { ask, excess }
}

function excessOf({ resourceDigest }: DigestCheck, held: readonly string[], wrong: ReadonlySet<number>): string[] {
  return held.filter(id => entryOf(resourceDigest, typeUrls.service, id)?.empty !== false && !wrong.has(bucketOf(typeUrls.service, id)))
}
