/** Preloaded into each process: its monotonic clock passes 2^31 or 2^32 ms, where 32-bit arithmetic overflows, 20 s after the start. */
const now = performance.now.bind(performance)
const offsetMs = 2 ** (31 + (process.pid % 2)) - 20_000
performance.now = () => now() + offsetMs
