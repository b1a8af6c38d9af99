/** The error for stored data that differ from what was written. The message is the finding alone; `StoreGuard` adds the store and the next step. */

/** `Damage` is no `MeshError`, so that it rolls back the whole group in which it is thrown. */
export class Damage extends Error {
  override readonly name = 'Damage'
}

/** Quotes a key for a message. A damaged key may have any length and any bytes. */
export function quoteKey(key: Buffer | string): string {
  return JSON.stringify(key.toString().slice(0, 120))
}
