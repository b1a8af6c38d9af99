// The records of proxies that went silent.
import t from 'tap'
import { LostProxies, putLost } from '../../../../src/agent/nodes/agentless/lost-proxies.ts'
import { openEmbeddedStore } from '../../../../src/agent/state/store/embedded.ts'
import { silentLogger } from '../../../../src/lib/log.ts'
import { eventually } from '../../../support/until.ts'

t.test('a clock that is ahead hides the records, and deletes none of the latest hundred', async t => {
  const store = await openEmbeddedStore({ dir: undefined, logger: silentLogger() })
  t.teardown(() => store.close())
  for (let lostAt = 0; lostAt <= 100; lostAt += 1)
    await store.txn({ ops: [putLost({ node: `n${lostAt}`, lostAt, accessorId: '', services: [], meshGateways: [], meta: {} })] })
  const lost = new LostProxies(store)
  t.same(await lost.list(1000), [], 'all are over')
  await eventually(async () => (await lost.list()).length <= 100)
  const left = (await lost.list()).map(each => each.lostAt)
  t.same([left.length, Math.min(...left)], [100, 1], 'only the oldest is deleted')
})
