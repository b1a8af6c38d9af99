/** The child process of the upgrade test: opens the store in argv[2], and says when. */
import { writeSync } from 'node:fs'
import { openClusterStore } from '../../../../src/agent/state/catalog/open-cluster-store.ts'
import { silentLogger } from '../../../../src/lib/log.ts'

writeSync(1, 'opening\n')
const store = await openClusterStore({ dir: process.argv[2]!, logger: silentLogger() })
writeSync(1, 'open\n')
await store.close()
