/** With many records, answers stay right, and a change reads only the records that it concerns. */
import t, { type Test } from 'tap'
import { namesLeadingTo } from '../../../../src/agent/state/catalog/entries/chains.ts'
import { entriesFrom, entriesTo } from '../../../../src/agent/state/catalog/entries/intention-entries.ts'
import { keys } from '../../../../src/agent/state/catalog/keys.ts'
import { KvTable } from '../../../../src/agent/state/catalog/tables/kv-table.ts'
import { stateOf, StateReader } from '../../../../src/agent/state/backup/saved-state.ts'
import { Topics } from '../../../../src/agent/state/catalog/tables/topics.ts'
import { MeshError } from '../../../../src/lib/errors.ts'
import { catalogScene } from '../../../support/scenes/catalog-scene.ts'
import { settle } from '../../../support/fake-clock.ts'
import { eventually } from '../../../support/until.ts'
import { World } from '../../mesh/snapshots/world.ts'

const numbered = (count: number) => Array.from({ length: count }, (_, i) => `k${String(i).padStart(6, '0')}`)
const stored = { value: null, flags: '0', lockIndex: 0, createIndex: 1, modifyIndex: 1 }

async function opened<T extends { close(): Promise<void> }>(t: Test, opening: Promise<T>): Promise<T> {
  const scene = await opening
  t.teardown(() => scene.close())
  return scene
}

t.test('deleting a key moves at most 1024 others', t => {
  const table = new KvTable(new Topics())
  const all = numbered(5000)
  const change = { path: [], createIndex: 1, modifyIndex: 1 }
  for (const key of all) table.apply(key, { ...change, value: stored })
  t.same(table.list('k001023x').topics, ['kv-prefix/k001023x', 'kv-prefix/k001023'], 'a neighbour at the end of a block')
  const { splice } = Array.prototype
  let longest = 0
  // oxlint-disable-next-line no-extend-native -- counts moved elements instead of time
  Array.prototype.splice = function (this: unknown[], ...given: Parameters<typeof splice>): unknown[] {
    longest = Math.max(longest, this.length)
    return splice.apply(this, given)
  } as typeof splice
  try {
    for (const key of all.slice(0, 4997)) table.apply(key, { ...change, value: undefined })
  } finally {
    // oxlint-disable-next-line no-extend-native -- restores the original
    Array.prototype.splice = splice
  }
  t.ok(longest <= 1024)
  t.same(
    table.list('k').value.map(({ key }) => key),
    all.slice(4997),
  )
  t.end()
})

t.test('a transaction returns a tree of 150,000 keys', async t => {
  const { tables, transactions } = await opened(t, catalogScene())
  tables.kvList = () => ({ value: numbered(150_000).map(key => ({ key, ...stored })), index: 1, topics: [] })
  const result = await transactions.run([{ kind: 'kv', verb: 'get-tree', key: 'k', value: null, flags: '0', index: 0, session: '' }])
  t.equal(result.ok && result.outcomes.length, 150_000)
})

t.test('reading a valid backup creates no errors, whose stacks cost more than the entries', t => {
  const entries = numbered(10).map(key => ({ key, value: Buffer.from('{}') }))
  const reader = new StateReader()
  let created = 0
  Object.setPrototypeOf(
    MeshError,
    class extends Error {
      readonly number = (created += 1)
    },
  )
  try {
    for (const piece of stateOf(entries)) reader.push(piece)
  } finally {
    Object.setPrototypeOf(MeshError, Error)
  }
  t.same(reader.end(), entries, 'all entries are read')
  t.same(created, 0, 'no error is created')
  t.end()
})

t.test('a failed check ends the sessions of its node, and reads no other node', async t => {
  const { catalog, sessions, tables } = await opened(t, catalogScene())
  const register = (node: string, status: 'passing' | 'critical') =>
    catalog.register({ node, address: '10.0.0.1', check: { checkId: 'alive', status } })
  await sessions.start()
  for (const node of ['Rack/1', 'other']) {
    await register(node, 'passing')
    await sessions.create({ name: '', node, lockDelayMs: 0, behavior: '', ttl: '', nodeChecks: ['alive'], serviceChecks: null })
  }
  await settle()
  const calls = t.capture(tables, 'checkOf', tables.checkOf.bind(tables))
  await register('Rack/1', 'critical')
  await eventually(() => tables.sessions().value.length === 1)
  await settle()
  t.same(tables.sessions().value[0]?.node, 'other', 'the session of the other node remains')
  t.same(tables.sessionsOfNode('rack/1'), [], 'the failed node has no sessions')
  t.same(new Set(calls().map(({ args }) => args[0])), new Set(['Rack/1']))
})

t.test('the intentions of a destination do not depend on those of others', async t => {
  const world = await opened(t, World.open())
  const allow = (source: string, name: string) =>
    world.entry({ kind: 'service-intentions', name, sources: [{ name: source, action: 'allow' }] })
  const callees = () => entriesFrom(world.tables, 'WEB').value.map(({ name }) => name)
  await allow('web', 'api')
  await allow('admin', '*')
  const { value, topics, index } = entriesTo(world.tables, 'API')
  t.same(
    value.map(({ name }) => name),
    ['api', '*'],
    'the entries of api and of * apply to api',
  )
  t.same(callees(), ['api'], 'web is a source only for api')
  await allow('*', 'db')
  t.same(world.tables.indexOf(topics), index, 'an intention for db does not change the index of api')
  t.same(callees(), ['api', 'db'], 'web is now also a source for db')
  await world.delete(keys.configEntry('service-intentions', 'api'))
  t.same(world.tables.indexOf(topics), world.tables.revision, 'deleting the entry of api raises its index')
  t.same(callees(), ['db'], 'web is a source only for db')
})

t.test('the chains that lead to a service are found through all kinds of entries', async t => {
  const world = await opened(t, World.open())
  await world.entry({ kind: 'service-resolver', name: 'old', redirect: { service: 'API' } })
  await world.entry({ kind: 'service-resolver', name: 'other' })
  t.same(namesLeadingTo(world.tables, 'api').value, ['api', 'old'])
  await world.entry({ kind: 'service-splitter', name: 'half', splits: [{ weight: 100, service: 'old' }] })
  await world.entry({
    kind: 'service-router',
    name: 'front',
    routes: [{ destination: { service: 'half' } }, { destination: { service: 'front' } }],
  })
  t.same(namesLeadingTo(world.tables, 'api').value, ['api', 'old', 'half', 'front'])
})

t.test('the list of services is collected again only when its names or tags change', async t => {
  const world = await opened(t, World.open())
  const list = () => world.tables.services().value
  await world.service({ service: 'api', id: '1', tags: ['a'] })
  const before = list()
  await world.service({ service: 'api', id: '2', tags: ['a'] })
  await world.delete(keys.service('n1', '1'))
  t.equal(list(), before)
  await world.service({ service: 'api', id: '2', tags: ['b'] })
  t.same([...list()], [['api', ['b']]], 'the list has the new tag')
  await world.delete(keys.service('n1', '2'))
  t.same([...list()], [], 'the list is empty after the last instance is deleted')
})
