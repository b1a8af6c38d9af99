/**
 * Reads a snapshot stream: lines of JSON, each a resource, applied together when a `sync` line follows. A reader starts empty, so deleted resources
 * do not survive a reconnect. A map that was passed to `onSync` is never modified.
 */
import * as z from 'zod'
import { patched } from '../../lib/collections/map-versions.ts'
import { LineReader } from '../../lib/text/line-reader.ts'
import { resourceKey } from '../../mesh/plan/plan.ts'
import { Asks, resourceKinds, type Resource, type ResourceKind, type SyncMarker } from '../../mesh/snapshot/snapshot.ts'
import { Delta, withKeptItems } from './snapshot-deltas.ts'

export const snapshotLineLimits = { length: 4 * 1024 * 1024, nameLength: 1024 } as const
const limits = { maxResources: 100_000, maxSize: 64 * 1024 * 1024 } as const

export const ResourceLine = z.object({
  kind: z.string().max(64),
  name: z.string().max(snapshotLineLimits.nameLength),
  version: z.string().max(1024),
  value: z.unknown(),
  /** Replaces `value` in caches of data format 10. */
  current: z.unknown().optional(),
  delta: Delta.optional(),
})
export type ResourceLine = z.infer<typeof ResourceLine>

/** In caches of data format 10, this follows the peer's name in an upstream that no import allows. */
const refusedPeerSuffix = ' (not imported)'

const Sync = z.object({
  kind: z.literal('sync'),
  revision: z.number(),
  ageMs: z.number().optional(),
  isHeld: z.boolean().optional(),
  nowMs: z.number().optional(),
  namesKey: z.string().max(64).optional(),
  asks: Asks.optional(),
})

/** Returns undefined for a kind that only later versions know. Throws for an invalid value. */
export function decodeResource({ kind, name, version, value, current }: ResourceLine): Resource | undefined {
  if (!Object.hasOwn(resourceKinds, kind)) return undefined
  const resource = {
    kind,
    name,
    version,
    value: value === null ? null : resourceKinds[kind as ResourceKind].parse(current ?? value),
  } as Resource
  if (resource.kind === 'upstream' && resource.value?.refusedCaller !== undefined)
    resource.value.peer = resource.value.peer.replace(refusedPeerSuffix, '')
  return resource
}

/** Like `decodeResource`, for a line of a stream that may be a delta from the resource `before`. */
export function decodeChange(line: ResourceLine, _text: string, before: Resource | undefined): Resource | undefined {
  const resource = decodeResource(line)
  return resource && line.delta ? withKeptItems(resource, line.delta, before) : resource
}

export interface SnapshotReaderOptions<T> {
  /** Returns undefined to skip the line. `before` is the resource that the line replaces. */
  decode: (line: ResourceLine, text: string, before: T | undefined) => T | undefined
  /** If set, the total size of the resources is limited, too. */
  sizeOf?: (resource: T) => number
  /** The snapshot whose digest was sent with the request (snapshot-digest.ts). */
  held?: ReadonlyMap<string, T> | undefined
  /** Called for each `sync` line. It receives the same map as before if nothing has changed. */
  onSync: (resources: ReadonlyMap<string, T>, sync: SyncMarker, isChanged: boolean) => void
}

export class SnapshotReader<T> {
  readonly #options: SnapshotReaderOptions<T>
  readonly #lines = new LineReader(snapshotLineLimits.length, text => this.#read(text))
  #resources: ReadonlyMap<string, T> = new Map()
  /** The changes since the last `sync`. A deleted resource has the value undefined. */
  readonly #staged = new Map<string, T | undefined>()
  #count = 0
  #size = 0

  constructor(options: SnapshotReaderOptions<T>) {
    this.#options = options
  }

  /** Throws for an invalid line, or a snapshot over the limits. */
  push(chunk: Uint8Array): void {
    this.#lines.push(chunk)
  }

  #read(text: string): void {
    const json = JSON.parse(text) as { kind?: unknown } | null
    if (json?.kind === 'sync') return this.#sync(Sync.parse(json))
    const line = ResourceLine.parse(json)
    const key = resourceKey(line)
    const before = (this.#staged.has(key) ? this.#staged : this.#resources).get(key)
    const decoded = this.#options.decode(line, text, before)
    const resource = line.value === null ? undefined : decoded
    if (decoded === undefined || resource === before) return
    if (resource === undefined && !this.#resources.has(key)) this.#staged.delete(key)
    else this.#staged.set(key, resource)
    this.#count += Number(resource !== undefined) - Number(before !== undefined)
    this.#size += this.#sizeOf(resource) - this.#sizeOf(before)
    if (this.#count > limits.maxResources || this.#size > limits.maxSize) throw new Error('the snapshot is too large')
  }

  #sync(sync: SyncMarker): void {
    const before = this.#resources
    const held = sync.isHeld ? this.#options.held : undefined
    if (held) this.#size = [...held.values()].reduce((sum, each) => sum + this.#sizeOf(each), 0)
    this.#resources = held ?? patched(before, this.#staged.keys(), key => this.#staged.get(key))
    this.#count = this.#resources.size
    this.#staged.clear()
    this.#options.onSync(this.#resources, sync, this.#resources !== before)
  }

  #sizeOf(resource: T | undefined): number {
    return resource === undefined ? 0 : (this.#options.sizeOf?.(resource) ?? 0)
  }
}
