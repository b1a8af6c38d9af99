/**
 * The child process of the durability tests. It opens the store in argv[2], prints `ready`, and writes keys with argv[3] writers. Each
 * acknowledged key is printed as `<key> <ms it took>`. It ends after argv[4] rounds, or never. With `early` in argv[5] it makes early
 * writes, and prints `shown <revision>` for what its watch sees.
 */
import { writeSync } from 'node:fs'
import { openEmbeddedStore } from '../../../../src/agent/state/store/embedded.ts'
import { silentLogger } from '../../../../src/lib/log.ts'

const [dir, writers, rounds] = [process.argv[2]!, Number(process.argv[3]), Number(process.argv[4])]
const early = process.argv[5] === 'early'
const store = await openEmbeddedStore({ dir, logger: silentLogger() })
writeSync(1, 'ready\n')
if (early) {
  store.watch('', store.revision, {
    onBatch: ({ revision }) => void writeSync(1, `shown ${revision}\n`),
    onCompacted: () => process.exit(1),
  })
}
await Promise.all(
  Array.from({ length: writers }, async (_, writer) => {
    for (let round = 0; round < rounds; round++) {
      const key = `k/${writer}/${round}`
      const start = performance.now()
      await store.txn({ ops: [{ op: 'put', key, value: Buffer.from(key.repeat(10)) }], early })
      // Synchronous, so that every printed line was acknowledged before the kill.
      writeSync(1, `${key} ${(performance.now() - start).toFixed(1)}\n`)
    }
  }),
)
await store.close()
