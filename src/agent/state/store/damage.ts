/**
 * The error for stored data that differ from what was written. Its message has only the finding; `StoreGuard` adds the path and the next
 * step.
 */

/** `Damage` does not extend `MeshError`, so that it rolls back the whole group commit in which it is thrown. */
export class Damage extends Error {
  override readonly name = 'Damage'
}

/** Quotes a key for a message. A damaged key may have any length and any bytes. */
export function quoteKey(key: Buffer | string): string {
  return JSON.stringify(key.toString().slice(0, 120))
}
