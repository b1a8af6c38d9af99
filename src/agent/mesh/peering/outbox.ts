/**
 * The sending side of one peering stream: the peer's subscriptions, what it was sent, and what is still due. There is no queue of messages:
 * a resource that changes while the stream is full is sent once, in its latest state. Identical content is not sent twice on a stream.
 */
import { sidecarSuffix } from '../../../mesh/names/service-name.ts'
import { formatNonce, isTypeUrl, messageLimits, resourceIds, typeUrls, upsert, type TypeUrl } from '../../../wire/peering/peer-stream.ts'
import type { ReplicationMessage } from '../../../wire/gen/peerstream.ts'
import { serviceBuckets, buckets } from '../../../wire/peering/freshness.ts'
import { applyList, idsIn, keptBy, newResourceDigest, recordHash, bucketOf, type ResourceDigest } from './resource-digest.ts'

/** An encoded resource. */
export interface ExportedResource {
  value: Uint8Array
}

/** Everything that is exported to one peer. */
export interface ExportedResources {
  /** Names of the exported services, sorted, without virtual proxies. */
  names: readonly string[]
  list: ExportedResource
  /** The services and their virtual proxies (`NAME-sidecar-proxy`), by ResourceID. */
  services: ReadonlyMap<string, ExportedResource>
  /** Absent while Connect is disabled. */
  bundle?: ExportedResource
  /** The server addresses. Only acceptors set them, and the list is never empty. */
  addresses?: ExportedResource
  /** Ids of the services that changed since the previous reading, which had the same names. Absent when anything may have changed. */
  changed?: readonly string[]
}

/** A service too large for one message. It is exported without instances. */
export interface Oversized {
  id: string
  bytes: number
}

export interface Outbox {
  subscribed: Set<TypeUrl>
  exported: ExportedResources | undefined
  /** Resources to send, by name. They are encoded when there is room. */
  due: Due
  /** The exported value that was last sent, by id. Undefined means that it must be sent again. */
  sent: Record<TypeUrl, Map<string, Uint8Array | undefined>>
  /** Hashes of what was sent, for digests. */
  resourceDigest: ResourceDigest
  nonce: number
  /** The nonce of the last trust bundle that was sent. */
  bundleNonce?: string
  /** Bytes handed to the transport that it has not written yet. */
  unsentBytes: number
  oversized: Map<string, number>
}

/** Resources whose latest state was not sent yet. */
interface Due {
  /** Virtual proxies that are no longer exported. They are sent without instances, before the service list. */
  retracted: Set<string>
  list: boolean
  /** True if the digest may have services that the next list drops. */
  sweep: boolean
  services: Set<string>
}

/** Nothing more is handed to the transport while it has this many unwritten bytes. */
const highWaterBytes = 1024 * 1024
/** Bytes reserved in a message for everything but the value. */
const envelopeBytes = 512

/** On the wire, a service is deleted by sending it without instances. */
export const noInstances: ExportedResource = { value: new Uint8Array(0) }

export function newOutbox(): Outbox {
  const sent: Outbox['sent'] = {
    [typeUrls.service]: new Map(),
    [typeUrls.list]: new Map(),
    [typeUrls.bundle]: new Map(),
    [typeUrls.addresses]: new Map(),
  }
  return {
    subscribed: new Set(),
    exported: undefined,
    due: { retracted: new Set(), list: false, sweep: false, services: new Set() },
    sent,
    resourceDigest: newResourceDigest(),
    nonce: 0,
    unsentBytes: 0,
    oversized: new Map(),
  }
}

export function oversizedOf(outbox: Outbox): Oversized[] {
  return Array.from(outbox.oversized, ([id, bytes]) => ({ id, bytes })).sort((a, b) => (a.id < b.id ? -1 : 1))
}

export function setExported(outbox: Outbox, exported: ExportedResources): void {
  const before = outbox.exported
  outbox.exported = exported
  if (!exported.changed || !before) findDue(outbox)
  else for (const id of exported.changed) outbox.due.services.add(id)
  // The list has the terms, which also change while the names stay.
  if (exported.list !== before?.list) outbox.due.list = true
}

/** Compares everything exported with what was sent. */
function findDue(outbox: Outbox): void {
  const { exported, due } = outbox
  if (!exported) return
  const sent = outbox.sent[typeUrls.service]
  due.list = true
  due.sweep = true
  due.retracted.clear()
  for (const id of sent.keys()) {
    if (exported.services.has(id)) continue
    // An ordinary service needs no message of its own, because the peer deletes it when the service list no longer names it.
    if (id.endsWith(sidecarSuffix)) due.retracted.add(id)
    else dropSent(outbox, id)
  }
  due.services.clear()
  for (const [id, { value }] of exported.services) if (!isSame(sent.get(id), value)) due.services.add(id)
}

function dropSent(outbox: Outbox, id: string): void {
  outbox.sent[typeUrls.service].delete(id)
  outbox.oversized.delete(id)
}

export function handOver(outbox: Outbox, bytes: number): void {
  outbox.unsentBytes += bytes
}

export function hasRoom({ unsentBytes }: Outbox): boolean {
  return unsentBytes < highWaterBytes
}

/** Classifies a request as a subscription, an answer, or an error that ends the stream. */
export function subscribe(
  outbox: Outbox,
  request: { ResourceURL: string; ResponseNonce: string; PeerID: string; Error?: object | undefined },
  expectedPeerId: string | undefined,
): 'subscribed' | 'answered' | { fatal: string } {
  const url = request.ResourceURL
  if (!isTypeUrl(url)) return { fatal: `subscription request to unknown resource URL: ${url.slice(0, 256)}` }
  if (outbox.subscribed.has(url)) return 'answered'
  // The service list is sent to every subscriber of services, so accept its ACK even without a subscription to the list.
  if (url === typeUrls.list && request.ResponseNonce !== '' && outbox.subscribed.has(typeUrls.service)) return 'answered'
  if (request.ResponseNonce !== '') return { fatal: 'initial subscription requests for a resource type must not contain a nonce' }
  if (request.Error) return { fatal: 'initial subscription request for a resource type must not contain an error' }
  if (expectedPeerId !== undefined && request.PeerID !== '' && request.PeerID !== expectedPeerId) {
    return { fatal: 'initial subscription requests for a resource type must have consistent PeerID values' }
  }
  outbox.subscribed.add(url)
  return 'subscribed'
}

/**
 * Returns the messages that can be sent now. `listSent` is true if the service list is among them. `complete` is true if, with these
 * messages, the peer has been sent everything that is exported to it.
 */
export function flush(outbox: Outbox): { messages: ReplicationMessage[]; listSent: boolean; complete: boolean } {
  const messages: ReplicationMessage[] = []
  const { exported, subscribed } = outbox
  const put: Put = (url, id, resource) => {
    const sent = outbox.sent[url]
    if (isSame(sent.get(id), resource.value)) return true
    if (!hasRoom(outbox)) return false
    const fits = resource.value.length + 2 * url.length + id.length + envelopeBytes <= messageLimits.sent
    if (fits) outbox.oversized.delete(id)
    else outbox.oversized.set(id, resource.value.length)
    sent.set(id, resource.value)
    // An oversized service is sent without instances, which keeps its name. Other oversized resources are not sent at all: an empty service
    // list would delete all services.
    if (!fits && url !== typeUrls.service) return true
    const value = fits ? resource.value : noInstances.value
    outbox.nonce += 1
    if (url === typeUrls.bundle) outbox.bundleNonce = formatNonce(outbox.nonce)
    handOver(outbox, value.length + 2 * url.length + id.length)
    messages.push(upsert(url, id, formatNonce(outbox.nonce), value))
    recordHash(outbox.resourceDigest, url, id, value)
    if (url === typeUrls.list && outbox.due.sweep) {
      applyList(outbox.resourceDigest, keptBy(exported!.names))
      outbox.due.sweep = false
    }
    return true
  }
  let listSent = false
  let complete = false
  if (!exported) return { messages, listSent, complete }
  const others =
    (!subscribed.has(typeUrls.bundle) || !exported.bundle || put(typeUrls.bundle, resourceIds.bundle, exported.bundle)) &&
    (!subscribed.has(typeUrls.addresses) || !exported.addresses || put(typeUrls.addresses, resourceIds.addresses, exported.addresses))
  if (subscribed.has(typeUrls.service)) {
    const before = outbox.sent[typeUrls.list].get(resourceIds.list)
    complete = putDue(outbox, exported, put)
    listSent = outbox.sent[typeUrls.list].get(resourceIds.list) !== before
  }
  return { messages, listSent, complete: complete && others }
}

/**
 * Resends the resources in the `wanted` buckets, deletions included, because the peer's hashes differ. The peer may also hold services that
 * it was never sent. The service list removes those, except for the virtual proxy of a listed service, which is removed by sending it
 * empty.
 */
export function sendAgain(outbox: Outbox, wanted: readonly number[]): void {
  const { sent } = outbox
  const services = new Set(wanted.filter(bucket => bucket < serviceBuckets))
  // Keep the id, so that a service that is no longer exported is sent empty once more.
  const forgetSent = (id: string) => void sent[typeUrls.service].set(id, undefined)
  for (const bucket of services) for (const id of idsIn(outbox.resourceDigest, bucket)) forgetSent(id)
  for (const name of outbox.exported?.names ?? []) {
    const proxy = name + sidecarSuffix
    if (services.has(bucketOf(typeUrls.service, proxy))) forgetSent(proxy)
  }
  if (services.size > 0 || wanted.includes(buckets.list)) sent[typeUrls.list].delete(resourceIds.list)
  if (wanted.includes(buckets.bundle)) sent[typeUrls.bundle].delete(resourceIds.bundle)
  if (wanted.includes(buckets.addresses)) sent[typeUrls.addresses].delete(resourceIds.addresses)
  findDue(outbox)
}

/** Returns false when there is no room now. */
type Put = (url: TypeUrl, id: string, resource: ExportedResource) => boolean

/** Sends what is due; returns true when nothing is left. Deletions go before the list. */
function putDue(outbox: Outbox, exported: ExportedResources, put: Put): boolean {
  const { due } = outbox
  for (const id of due.retracted) {
    if (!put(typeUrls.service, id, noInstances)) return false
    due.retracted.delete(id)
    dropSent(outbox, id)
  }
  if (due.list && !put(typeUrls.list, resourceIds.list, exported.list)) return false
  due.list = false
  for (const id of due.services) {
    if (!put(typeUrls.service, id, exported.services.get(id)!)) return false
    due.services.delete(id)
  }
  return true
}

function isSame(a: Uint8Array | undefined, b: Uint8Array): boolean {
  return a === b || (a !== undefined && a.length === b.length && Buffer.compare(a, b) === 0)
}
