// Which writes renew the daily backup.
import t from 'tap'
import { watchAccessVersion } from '../../../../src/agent/state/backup/access-version.ts'
import { keys } from '../../../../src/agent/state/catalog/keys.ts'
import { openEmbeddedStore } from '../../../../src/agent/state/store/embedded.ts'
import { storedKey } from '../../../../src/agent/state/store/partition-store.ts'
import { silentLogger } from '../../../../src/lib/log.ts'

t.test('secrets, tokens and hosts renew the backup, and routine writes do not', async t => {
  const store = await openEmbeddedStore({ dir: undefined, logger: silentLogger() })
  t.teardown(() => store.close())
  const version = watchAccessVersion(store)
  const renews = async (key: string) => {
    const before = version.read()
    await store.txn({ ops: [{ op: 'put', key, value: Buffer.from('{}') }] })
    return version.read() !== before
  }
  for (const key of [keys.peeringSecrets('a'), keys.aclToken('a'), keys.member('a'), storedKey('team', keys.configEntry('mesh', 'mesh'))])
    t.ok(await renews(key), key)
  for (const key of [keys.latestBackup(), keys.check('a', 'b'), keys.imported('a', 'b'), storedKey('team', keys.kv('a'))])
    t.notOk(await renews(key), key)
})
