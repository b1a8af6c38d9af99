/** The child process of large-delete.test.ts: exits in the middle of deleting all keys of the store in argv[2]. */
import { openEmbeddedStore } from '../../../../src/agent/state/store/embedded.ts'
import { silentLogger } from '../../../../src/lib/log.ts'

let nowMs = 0
performance.now = () => (nowMs += 5)
const store = await openEmbeddedStore({
  dir: process.argv[2]!,
  logger: silentLogger(),
  floors: { raisedBy: () => [], raisedByPrefix: () => void setImmediate(() => process.exit(3)) },
})
await store.txn({ ops: [{ op: 'delete-prefix', prefix: 'kv/' }] })
