/** A program that replaces the cluster key of a data directory again and again, beside writes, until it is killed. */
import { openClusterStore } from '../../../../src/agent/state/catalog/open-cluster-store.ts'
import { addNewKey, keyFileOf } from '../../../../src/agent/state/store/cluster-key.ts'
import { silentLogger } from '../../../../src/lib/log.ts'

const dir = process.argv[2]!
const store = await openClusterStore({ dir, logger: silentLogger() })
console.log('open')
for (let i = 0; ; i = (i + 1) % 300) {
  addNewKey(keyFileOf(dir))
  await Promise.all([store.sealAgain(), store.txn({ ops: [{ op: 'put', key: `ca-key/${i}`, value: Buffer.from(`secret ${i}`) }] })])
}
