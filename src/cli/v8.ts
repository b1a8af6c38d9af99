/** Access to V8's flags. V8 rejects code caches, including Node's own, that were made with other flags, so none may differ during loading. */
import { createRequire } from 'node:module'
import { usableMemoryBytes } from '../lib/usable-memory.ts'

let loaded: typeof import('node:v8') | undefined

/** The module is loaded on demand, because every command of the program includes this file. */
export const v8 = () => (loaded ??= createRequire(process.execPath)('node:v8') as typeof import('node:v8'))

/**
 * Returns false if the user has passed a flag whose name matches, or has forbidden changes of flags. A V8 after Node 26 is left alone too,
 * because it prints an error for a flag that it lacks.
 */
export function mayTune(names: RegExp): boolean {
  if (process.env['ISTHMUS_V8_TUNING'] === 'off' || parseInt(process.versions.node) > 26) return false
  return !new RegExp(`--[\\w-]*(?:${names.source}|freeze.flags)`).test([...process.execArgv, process.env['NODE_OPTIONS']].join(' '))
}

export const mayTuneHeap = () => mayTune(/heap.growing|initial.(?:heap|old)|memory.reducer|expose.gc|optimize.for.size/)

/** Sets the heap limit that follows a full collection, relative to the live size. 0 is V8's default. */
export const setGrowth = (percent: number) => v8().setFlagsFromString(`--heap-growing-percent=${percent}`)

/** V8 would let a heap grow to four times its live size, which heartbeats of many peers or scrapes of many sidecars soon fill. */
export function largeHeapGrowthPercent(): number {
  const isSmallHost = usableMemoryBytes() <= 2 * 2 ** 30
  return isSmallHost ? 20 : 50
}
