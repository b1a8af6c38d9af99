/** When the port for agents of other hosts is open. */
import t from 'tap'
import { openResolver } from '../../../../src/agent/identity/acl/resolver.ts'
import type { Topics } from '../../../../src/agent/state/catalog/tables/topics.ts'
import { Member, MemberTable, putMember } from '../../../../src/agent/mesh/members/members.ts'
import { NodeAccess } from '../../../../src/agent/mesh/members/node-access.ts'
import { silentLogger } from '../../../../src/lib/log.ts'
import { createRegistry } from '../../../../src/lib/metrics.ts'
import { openCa } from '../../identity/ca/scene.ts'

t.test('the port opens with the first node, also if it comes with a restored archive', async t => {
  let members!: MemberTable
  const scene = await openCa(t, { ownTables: (topics: Topics) => [(members = new MemberTable(topics))] })
  const access = new NodeAccess({
    ...scene,
    datacenter: 'dc1',
    nodePort: { host: '127.0.0.1', port: 0, isExplicit: false },
    advertiseAddr: '127.0.0.1',
    allowsAnyone: false,
    ownCertificate: () => undefined,
    members,
    resolver: openResolver,
    calls: {},
    connected: () => ({ close() {} }),
    metrics: createRegistry('agent'),
    logger: silentLogger(),
  })
  t.teardown(() => access.close())
  await access.openIfNeeded()
  await access.start(tunnel => tunnel.destroy())
  t.equal(access.port, undefined)
  const { revision } = await scene.store.txn({ ops: putMember(Member.parse({ id: 'a1', name: 'app-1' })) })
  await scene.tables.reached(revision)
  await access.openIfNeeded()
  t.ok(access.port)
})
