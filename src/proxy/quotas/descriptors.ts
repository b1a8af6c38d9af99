/**
 * Computes how many connections fit into the file descriptors and the memory of this process. Peers must reach their connection limits
 * before either runs out.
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

/** The memory that a connection may use outside the buffer budget: one read, or one incomplete request head. */
const connectionBytes = 64 * 1024
/** A shared process has room for this many times the connection limit of a sidecar. */
const limitsPerProcess = 4

/** A multiplexed call needs only one descriptor, so the limits of a shared process count descriptors. */
const usableDescriptors = 2 * connectionsWithinDescriptors()
const withinMemory = usableMemoryBytes() / connectionBytes

/** The default connection limit of a sidecar in a shared process, for each direction. */
export const defaultMaxConnections = Math.ceil(Math.min(16_384, Math.min(usableDescriptors, withinMemory) / limitsPerProcess))

/** Returns how many descriptors all partners together may use in a shared process whose sidecars have this limit. */
export function connectionsOfSharedProcess(maxConnections: number): number {
  return Math.floor(Math.min(usableDescriptors, Math.max(withinMemory, limitsPerProcess * maxConnections)))
}
