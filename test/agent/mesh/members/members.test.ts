/** The table of members, fed by the store. */
import t from 'tap'
import { keys } from '../../../../src/agent/state/catalog/keys.ts'
import { Tables } from '../../../../src/agent/state/catalog/tables/tables.ts'
import { Member, MemberTable, membersTopic, putMember } from '../../../../src/agent/mesh/members/members.ts'
import { catalogScene } from '../../../support/scenes/catalog-scene.ts'

async function scene(t: import('tap').Test) {
  const { store, close } = await catalogScene()
  let members!: MemberTable
  const tables = await Tables.open(store, topics => [(members = new MemberTable(topics))])
  t.teardown(async () => {
    tables.close()
    await close()
  })
  const put = async (...all: Member[]) => {
    const { revision } = await store.txn({ ops: all.flatMap(each => putMember(each, members.get(each.id))) })
    await tables.reached(revision)
  }
  return { store, tables, members, put }
}

const app = Member.parse({ id: 'a1', name: 'App-1', keyDigest: 'k1', joinedAt: 1, changedAt: 1, address: '10.0.0.1' })

t.test('a member is found by its id, its name in any spelling, and its key', async t => {
  const { store, members, put } = await scene(t)
  await put(app)
  const stored = { ...app, createIndex: store.revision, modifyIndex: store.revision }
  t.strictSame(members.get('a1'), stored, 'the member is found by ID')
  t.strictSame(members.named('app-1'), [stored], 'it is found by name')
  t.strictSame(members.withKey('k1'), stored, 'it is found by key')
  t.strictSame(members.list().value, [stored], 'it is listed')
  t.equal(members.get('a2'), undefined, 'an unknown ID finds nothing')
  t.strictSame(members.named('app-2'), [], 'an unknown name finds nothing')
  t.equal(members.withKey(''), undefined, 'an empty key finds nothing')
  await put({ ...app, name: 'app-2' })
  t.strictSame(members.named('app-1'), [], 'the old name finds nothing')
  t.strictSame(
    members.named('app-2').map(each => each.id),
    ['a1'],
    'the new name finds the member',
  )
  t.strictSame(putMember({ ...app, name: 'app-2' }, members.get('a1')), [], 'an unchanged member is not written')
})

t.test('of several members with one name, the one that is alive comes first, then the newest', async t => {
  const { members, put } = await scene(t)
  await put(
    { ...app, id: 'a1', joinedAt: 3, state: 'failed' },
    { ...app, id: 'a2', joinedAt: 2, state: 'left' },
    { ...app, id: 'a3', joinedAt: 1, state: 'alive' },
  )
  t.strictSame(
    members.named('app-1').map(each => each.id),
    ['a3', 'a1', 'a2'],
  )
})

t.test('readers of the list are woken, and its index never falls, not after a deletion and a restart either', async t => {
  const { store, tables, members, put } = await scene(t)
  await put(app)
  const { index, topics } = members.list()
  t.strictSame(topics, [membersTopic])
  const woken = tables.waitFor(topics, index, 5000)
  const { revision } = await store.txn({ ops: [{ op: 'delete', key: keys.member('a1') }] })
  t.equal(await woken, true)
  await store.txn({ ops: [{ op: 'put', key: 'kv/x', value: Buffer.from('{}') }] })
  let again!: MemberTable
  const reopened = await Tables.open(store, topics => [(again = new MemberTable(topics))])
  reopened.close()
  t.strictSame(members.list().index, revision, 'the index is the revision of the deletion')
  t.strictSame(again.list().index, revision, 'it is the same after a restart')
})

t.test('a damaged record counts as a failed node without a key', async t => {
  const { store, tables, members } = await scene(t)
  const { revision } = await store.txn({ ops: [{ op: 'put', key: keys.member('a9'), value: Buffer.from('{"state":7,"keyDigest":"k1"}') }] })
  await tables.reached(revision)
  t.match(members.get('a9'), { id: 'a9', name: '', keyDigest: '', state: 'failed' })
  t.equal(members.withKey('k1'), undefined)
})
