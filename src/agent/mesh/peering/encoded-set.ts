/**
 * The encoded instances of one service, with the offset at which each ends. When few instances changed, the unchanged bytes before and
 * after them are copied as two blocks.
 */
import type { CheckServiceNode } from '../../../mesh/catalog/service.ts'

export interface EncodedSet {
  instances: readonly CheckServiceNode[]
  /** End offset of each instance in `value`. */
  ends: Uint32Array
  value: Buffer
}

/** Reuses the encoding of instances that are the same object as before. */
export function encodeSet(
  before: EncodedSet | undefined,
  instances: readonly CheckServiceNode[],
  encode: (instance: CheckServiceNode) => Uint8Array,
): EncodedSet {
  const old = before ?? { instances: [], ends: new Uint32Array(0), value: Buffer.alloc(0) }
  const most = Math.min(old.instances.length, instances.length)
  let head = 0
  while (head < most && old.instances[head] === instances[head]) head += 1
  let tail = 0
  while (tail < most - head && old.instances.at(-1 - tail) === instances.at(-1 - tail)) tail += 1
  const oldTail = old.instances.length - tail
  const ends = new Uint32Array(instances.length)
  ends.set(old.ends.subarray(0, head))
  const pieces: Uint8Array[] = [old.value.subarray(0, endOf(old, head))]
  let at = endOf(old, head)
  for (let i = head; i < instances.length - tail; i += 1) {
    const piece = encode(instances[i]!)
    pieces.push(piece)
    at += piece.length
    ends[i] = at
  }
  const shift = at - endOf(old, oldTail)
  for (let i = 0; i < tail; i += 1) ends[instances.length - tail + i] = old.ends[oldTail + i]! + shift
  pieces.push(old.value.subarray(endOf(old, oldTail)))
  return { instances, ends, value: Buffer.concat(pieces) }
}

/** End offset of the first `count` instances. */
function endOf({ ends }: EncodedSet, count: number): number {
  return count === 0 ? 0 : ends[count - 1]!
}
