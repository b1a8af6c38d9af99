/**
 * The buffer that all sockets read into, which saves allocating memory for every read. A listener may accept the shared buffer; its bytes
 * are then valid only until the listener returns, and `copyIfShared` keeps them.
 */

export const readBuffer = Buffer.allocUnsafeSlow(64 * 1024)
const memory = readBuffer.buffer

/** A stream whose `data` listeners may accept the shared buffer instead of a copy. */
export interface SharedBufferReader {
  acceptsSharedBuffer?: boolean
}

export function isSharedBuffer(bytes: Buffer): boolean {
  return bytes.buffer === memory
}

/** Returns the bytes in memory that is not reused: a copy if they are in the shared buffer. */
export function copyIfShared(bytes: Buffer): Buffer {
  return isSharedBuffer(bytes) ? Buffer.from(bytes) : bytes
}

/** The class that `subarray` constructs. Using it directly avoids the call into C++ that `subarray` makes for the memory. */
const View = Reflect.get(Buffer, Symbol.species) as (new (memory: ArrayBufferLike, at: number, length: number) => Buffer) | undefined

/** A faster `Buffer.from` for a part of an ArrayBuffer. */
export function view(of: ArrayBufferLike, from: number, to: number): Buffer {
  return View === undefined ? Buffer.from(of, from, to - from) : new View(of, from, to - from)
}

/** The bytes of the read that listeners are handling now, if any. */
let current: Buffer | undefined
let deferred: (() => void) | undefined

/** Returns the bytes of a read. `endRead` must follow when its listeners have returned. */
export function beginRead(length: number): Buffer {
  return (current = view(memory, 0, length))
}

export function endRead(): void {
  const task = deferred
  current = deferred = undefined
  task?.()
}

/**
 * Runs `task` after the listeners of the current read have returned. Returns false and does nothing if no read is being handled, or if that
 * read already has a task.
 */
export function afterRead(task: () => void): boolean {
  if (current === undefined || deferred !== undefined) return false
  deferred = task
  return true
}

/** A faster `subarray`. */
export function slice(bytes: Buffer, from: number, to: number): Buffer {
  if (from === 0 && to === bytes.length) return bytes
  return bytes === current ? view(memory, from, to) : bytes.subarray(from, to)
}
