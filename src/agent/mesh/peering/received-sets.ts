/**
 * Remembers the services last received on a stream, so that only the changed instances of a large service are decoded. Unchanged instances
 * stay the same objects. The result equals that of decoding the whole message.
 */
import type { CheckServiceNode } from '../../../mesh/catalog/service.ts'
import { decodeBounded } from '../../../wire/grpc/bounded-reader.ts'
import { ExportedService } from '../../../wire/gen/peerstream.ts'
import { foldId } from './resource-digest.ts'
import { fromWire, type Read } from './instance-codec.ts'

interface ReceivedSet {
  id: string
  value: Buffer
  /** End offset of each instance in `value`. */
  ends: Uint32Array
  instances: CheckServiceNode[]
  keys: Set<string>
  /** Number of fields read for the whole set. */
  fields: number
}

/** Smaller messages are not remembered, because decoding them is faster than comparing them. */
const smallestBytes = 4096
/**
 * Limits of the remembered messages. Instances are limited separately from encoded bytes, because an instance of a few bytes may take 2,000
 * in memory.
 */
const maxBytes = 32 * 1024 * 1024
const maxInstances = 32_768
/**
 * Limit of the protobuf tags and lengths that are decoded in one service: about 20,000 instances as Consul sends them, which fill a
 * message.
 */
const maxReads = 1_000_000
/** Protobuf tag of the length-delimited field 1, which is the only field of an ExportedService. */
const instanceTag = 0x0a

export class ReceivedSets {
  /** The remembered services by lower-case id, least recently received first. */
  readonly #sets = new Map<string, ReceivedSet>()
  #bytes = 0
  #instances = 0

  /** Throws if `value` is not a valid message. */
  read(id: string, value: Buffer, peerName: string): Read<CheckServiceNode[]> {
    const key = foldId(id)
    const known = this.#sets.get(key)
    this.#forget(key)
    const ends = value.length < smallestBytes ? undefined : endsOf(value)
    const amended = known && ends && known.id === id ? amend(known, value, ends, peerName) : undefined
    if (amended) {
      this.#keep(key, amended)
      return { ok: true, value: amended.instances }
    }
    const fields = { read: 0 }
    const read = fromWire(decodeBounded(ExportedService, value, maxReads, fields).Nodes, id, peerName)
    // If the message has duplicate instances, they cannot be matched to their offsets, so do not cache this service.
    if (read.ok && ends && read.value.length === ends.length) {
      this.#keep(key, { id, value, ends, instances: read.value, keys: new Set(read.value.map(keyOf)), fields: fields.read })
    }
    return read
  }

  #keep(key: string, set: ReceivedSet): void {
    this.#sets.set(key, set)
    this.#bytes += set.value.length
    this.#instances += set.instances.length
    for (const oldest of this.#sets.keys()) {
      if (this.#bytes <= maxBytes && this.#instances <= maxInstances) return
      this.#forget(oldest)
    }
  }

  #forget(key: string): void {
    const set = this.#sets.get(key)
    if (!set) return
    this.#sets.delete(key)
    this.#bytes -= set.value.length
    this.#instances -= set.instances.length
  }
}

/** Decodes the changed instances only. Returns undefined when the whole message must be decoded, for example to report its first error. */
function amend(known: ReceivedSet, value: Buffer, ends: Uint32Array, peerName: string): ReceivedSet | undefined {
  const [before, after] = [known.ends.length, ends.length]
  const isSame = (i: number, j: number): boolean => {
    const [from, start] = [startOf(known.ends, i), startOf(ends, j)]
    const [to, end] = [known.ends[i]!, ends[j]!]
    return to - from === end - start && known.value.compare(value, start, end, from, to) === 0
  }
  const most = Math.min(before, after)
  let head = 0
  while (head < most && isSame(head, head)) head += 1
  let tail = 0
  while (tail < most - head && isSame(before - 1 - tail, after - 1 - tail)) tail += 1
  const fields = { read: 0 }
  const part = value.subarray(startOf(ends, head), startOf(ends, after - tail))
  const read = fromWire(decodeBounded(ExportedService, part, maxReads, fields).Nodes, known.id, peerName)
  if (!read.ok || read.value.length !== after - head - tail || known.fields + fields.read > maxReads) return undefined
  const { keys } = known
  for (const gone of known.instances.slice(head, before - tail)) keys.delete(keyOf(gone))
  for (const key of read.value.map(keyOf)) {
    if (keys.has(key)) return undefined
    keys.add(key)
  }
  const instances = [...known.instances.slice(0, head), ...read.value, ...known.instances.slice(before - tail)]
  return { id: known.id, value, ends, instances, keys, fields: known.fields + fields.read }
}

function startOf(ends: Uint32Array, i: number): number {
  return i === 0 ? 0 : ends[i - 1]!
}

/** End offsets of the instances; undefined if the message holds anything else. */
function endsOf(value: Buffer): Uint32Array | undefined {
  const ends: number[] = []
  let at = 0
  while (at < value.length) {
    if (value[at] !== instanceTag) return undefined
    at += 1
    let length = 0
    for (let shift = 0; ; shift += 7) {
      const byte = value[at]
      if (byte === undefined || shift > 21) return undefined
      at += 1
      length |= (byte & 0x7f) << shift
      if (byte < 0x80) break
    }
    at += length
    ends.push(at)
  }
  return at === value.length ? Uint32Array.from(ends) : undefined
}

function keyOf({ node, service }: CheckServiceNode): string {
  return `${node.node.toLowerCase()}\0${service.id}`
}
