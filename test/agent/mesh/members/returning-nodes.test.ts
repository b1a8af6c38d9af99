/** A restored server admits the nodes that its backup does not have, by their certificate and key, except those that were removed. */
import t, { type Test } from 'tap'
import { Catalog } from '../../../../src/agent/state/catalog/catalog.ts'
import { keys } from '../../../../src/agent/state/catalog/keys.ts'
import { openResolver } from '../../../../src/agent/identity/acl/resolver.ts'
import { NodeRecords } from '../../../../src/agent/mesh/members/node-records.ts'
import { removalOps, ReturningNodes } from '../../../../src/agent/mesh/members/returning-nodes.ts'
import type { Op } from '../../../../src/agent/state/store/store.ts'
import { silentLogger } from '../../../../src/lib/log.ts'
import { joinScene } from './join-scene.ts'

async function scene(t: Test) {
  let returning!: ReturningNodes
  const base = await joinScene(t, { port: { problemOf: (id, certificate) => returning.problemOf(id, certificate) } })
  const { store, tables, members, clock } = base
  returning = new ReturningNodes({ store, tables, members, clock, logger: silentLogger() })
  const catalog = new Catalog({ store, tables, datacenter: 'dc1' })
  const records = new NodeRecords({ store, tables, members, catalog, resolver: openResolver, clock })
  const write = async (...ops: Op[]) => tables.reached((await store.txn({ ops })).revision)
  const join = async (node: string) => base.joins(node, { token: (await base.tokens.create({})).text })
  /** The server has the data of a backup that was made before the node joined. */
  const restore = (id: string) =>
    write({ op: 'delete', key: keys.member(id) }, { op: 'put', key: keys.generation(), value: Buffer.from(String(clock.nowMs())) })
  return { ...base, records, write, join, restore }
}

t.test('a node that joined after the backup is a member again, with the name and key of its certificate', async t => {
  const { join, restore, connect, members } = await scene(t)
  const identity = await join('app-1')
  const before = members.get(identity.nodeId)!
  await restore(identity.nodeId)
  t.equal((await (await connect(identity)).call('/who', Buffer.alloc(0))).toString(), identity.nodeId)
  t.match(members.get(identity.nodeId), { state: 'alive', onlyName: 'app-1', keyDigest: before.keyDigest })
})

t.test('a node that is unknown to a server which was not restored has to join again', async t => {
  const { join, write, connect, members } = await scene(t)
  const identity = await join('app-1')
  await write({ op: 'delete', key: keys.member(identity.nodeId) })
  const connection = await connect(identity)
  await t.rejects(connection.call('/who', Buffer.alloc(0)), { code: 'unauthorized', message: /was removed .* has to join again/ })
  t.strictSame(members.list().value, [])
})

t.test('a removed node stays removed after a restore, until it joins with a token', async t => {
  const { join, joins, tokens, restore, records, connect, members } = await scene(t)
  const identity = await join('app-1')
  await records.forget(identity.nodeId)
  await restore(identity.nodeId)
  const connection = await connect(identity)
  await t.rejects(connection.call('/who', Buffer.alloc(0)), { code: 'unauthorized' })
  t.equal(members.get(identity.nodeId), undefined)

  const again = await joins('app-1', { token: (await tokens.create({})).text }, { applicant: { nodeId: identity.nodeId } })
  t.equal(again.nodeId, identity.nodeId)
  t.equal((await (await connect(again)).call('/who', Buffer.alloc(0))).toString(), identity.nodeId)
})

t.test('removals are forgotten once their certificates have expired, except the latest hundred', async t => {
  const { write, store, clock } = await scene(t)
  const remove = async (id: string, nowMs = clock.nowMs()) => write(...(await removalOps(store, id, nowMs)))
  const has = async (id: string) => (await store.get(keys.removedNode(id))) !== undefined
  for (let i = 0; i <= 101; i += 1) await remove(`n${i}`)
  t.ok(await has('n0'), 'none is forgotten before its time')
  await remove('late', clock.nowMs() + 80 * 3_600_000)
  t.notOk(await has('n1'), 'old ones are forgotten')
  t.ok(await has('n2'), 'a clock that is ahead does not delete the others')
})
