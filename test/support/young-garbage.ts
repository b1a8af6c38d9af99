/** Measures whether short-lived objects die in V8's young generation. */
import { getHeapStatistics, setFlagsFromString } from 'node:v8'
import { runInNewContext } from 'node:vm'

setFlagsFromString('--expose-gc')
// V8 allocates a literal in the old generation once many of its objects have lived long. Earlier tests of the process would cause that.
setFlagsFromString('--no-allocation-site-pretenuring')
const collect = runInNewContext('gc') as (options?: { type: 'minor' }) => void
const totalBytes = 16 << 20

function promote(): void {
  for (let i = 0; i < 2; i++) collect({ type: 'minor' })
}

/** Passes `count` payloads to `use`, and returns the fraction of their bytes that only a full collection frees. */
export async function survivingFraction(count: number, use: (payload: object) => Promise<void>): Promise<number> {
  const template = Array.from({ length: totalBytes / count / 8 })
  collect()
  promote()
  const before = getHeapStatistics().used_heap_size
  for (let i = 0; i < count; i++) await use(template.slice())
  promote()
  const after = getHeapStatistics().used_heap_size
  return (after - before) / totalBytes
}
