/**
 * Computes how many connections fit into the file descriptors of this process. Peers must reach their connection limits before the
 * descriptors run out.
 */
import { readFileSync } from 'node:fs'
import { usableMemoryBytes } from '../../lib/usable-memory.ts'

/**
 * Each connection takes one descriptor towards the caller and one towards the server. A tenth of the descriptors is left for everything
 * else.
 */
export function connectionsWithinDescriptors(): number {
  try {
    return Math.floor(Number(/^Max open files +(\d+)/m.exec(readFileSync('/proc/self/limits', 'latin1'))?.[1] ?? Infinity) * 0.45)
  } catch {
    return Infinity
  }
}

/** Bytes that a call with a stalled reader buffers in one sidecar. */
const stalledCallBytes = 512 * 1024

/**
 * Returns the connection limit in each direction for a sidecar of a shared process. At both limits, the sidecar uses less than a quarter of
 * the descriptors and of the memory.
 */
export function connectionsOfSharedSidecar(): number {
  const withinMemory = usableMemoryBytes() / stalledCallBytes
  return Math.max(1, Math.min(4096, Math.floor(Math.min(connectionsWithinDescriptors(), withinMemory) / 8)))
}
