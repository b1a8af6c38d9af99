/** Random numbers from a seed (mulberry32), so that a failure can be repeated. */

/** ISTHMUS_SEED if it is set. Otherwise a deep run takes a new seed, and every other run the same one. */
export const runSeed = Number(process.env['ISTHMUS_SEED'] ?? (process.env['ISTHMUS_DEEP'] === '1' ? Date.now() % 1_000_000 : 1))

/** Numbers in [0, 1). */
export function seeded(seed: number): () => number {
  let state = seed >>> 0
  return () => {
    state = (state + 0x6d2b79f5) >>> 0
    let mixed = Math.imul(state ^ (state >>> 15), state | 1)
    mixed ^= mixed + Math.imul(mixed ^ (mixed >>> 7), mixed | 61)
    return ((mixed ^ (mixed >>> 14)) >>> 0) / 4_294_967_296
  }
}
