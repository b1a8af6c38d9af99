/** Deleting a large tree shares the event loop, and stays atomic on disk and for readers. */
import { spawnSync } from 'node:child_process'
import { fileURLToPath } from 'node:url'
import t, { type Test } from 'tap'
import { putRecord } from '../../../../src/agent/state/catalog/commit.ts'
import { keys } from '../../../../src/agent/state/catalog/keys.ts'
import { KvTable } from '../../../../src/agent/state/catalog/tables/kv-table.ts'
import type { Operation } from '../../../../src/agent/state/kv/transactions.ts'
import { openEmbeddedStore } from '../../../../src/agent/state/store/embedded.ts'
import { deletionOf } from '../../../../src/agent/state/store/partition-store.ts'
import type { Store, Txn } from '../../../../src/agent/state/store/store.ts'
import { silentLogger } from '../../../../src/lib/log.ts'
import { catalogScene } from '../../../support/scenes/catalog-scene.ts'

const count = 5000
const draft = { value: null, flags: '0', lockIndex: 0 }
const deletion: Txn = { ops: [{ op: 'delete-prefix', prefix: 'kv/' }] }
const kv = (verb: string, key: string): Operation => ({ kind: 'kv', verb, key, value: null, flags: '0', index: 0, session: '' })

// Every step uses up its slice, however fast the host is.
let nowMs = 0
performance.now = () => (nowMs += 5)

async function fill(store: Store, prefix = 'kv/t/'): Promise<void> {
  for (let from = 0; from < count; from += 1000) {
    await store.txn({ ops: Array.from({ length: 1000 }, (_, i) => putRecord(`${prefix}${from + i}`, draft)) })
  }
}

/** `onDelete` is called inside the transaction, with the number of keys deleted so far. */
async function filledStore(t: Test, onDelete: (deleted: number) => void, dir?: string): Promise<Store> {
  let deleted = 0
  const raisedBy = ({ after }: { after: unknown }) => {
    if (!after) onDelete(++deleted)
    return []
  }
  const store = await openEmbeddedStore({ dir, logger: silentLogger(), floors: { raisedBy, raisedByPrefix: () => undefined } })
  t.teardown(() => store.close())
  await fill(store)
  return store
}

for (const fails of [false, true]) {
  t.test(`readers see all keys or none of a deletion that ${fails ? 'fails' : 'succeeds'}`, async t => {
    const size = async () => (await store.list('kv/')).entries.length
    const has = async (key: string) => (await store.get(key)) !== undefined
    let progress = 0
    let during: Promise<unknown[]> | undefined
    const store = await filledStore(t, deleted => {
      progress = deleted
      if (fails && deleted === count) throw new Error('disk failure')
      if (deleted > 1) return
      setImmediate(() => {
        t.ok(progress < count, 'the event loop runs meanwhile')
        during = Promise.all([size(), has('kv/t/0'), has('kv/t/999')])
      })
    })
    const earlier = size()
    await (fails ? t.rejects(store.txn(deletion), /disk failure/) : store.txn(deletion))
    t.equal(await earlier, count)
    t.strictSame(await during, [fails ? count : 0, fails, fails])
    t.match(await store.txn({ ops: [putRecord('next', {})] }), { ok: true })
  })
}

t.test('a process that exits during a deletion does not hang, and keeps all keys', async t => {
  const dir = t.testdir()
  await (await filledStore(t, () => {}, dir)).close()
  const child = fileURLToPath(new URL('tree-deleter.js', import.meta.url))
  t.equal(spawnSync(process.execPath, [child, dir], { timeout: 25_000, killSignal: 'SIGKILL' }).status, 3)
  const store = await openEmbeddedStore({ dir, logger: silentLogger() })
  t.equal((await store.list('kv/')).entries.length, count)
  await store.close()
})

for (const [partition, base] of [
  ['default', 'kv/'],
  ['p', 'partition/p/kv/'],
] as const) {
  t.test(`the tables of ${partition} remove a tree as a whole, and wake only its readers`, async t => {
    const scene = await catalogScene()
    t.teardown(() => scene.close())
    await fill(scene.store, `${base}t/`)
    await scene.store.txn({ ops: ['t', 't/lock', 'u'].map(key => putRecord(`${base}${key}`, { ...draft, session: 's' })) })
    const tables = () => scene.tables.partition(partition)!
    const affected = ['kv/t/1', 'kv-prefix/', 'kv-prefix/t', 'kv-prefix/t/', 'kv-prefix/t/12']
    const topics = [...affected, 'kv/t', 'kv/t/absent', 'kv-prefix/t/absent', 'kv-prefix/u']
    const woken = new Promise(resolve => tables().subscribe(() => topics, resolve))
    const read = () => [tables().kv('t/1'), tables().kvList('t/'), tables().kvList('')]
    read()
    // oxlint-disable-next-line typescript/unbound-method -- called with its object
    const applied = t.capture(KvTable.prototype, 'apply', KvTable.prototype.apply)
    const { revision } = await scene.store.txn({ ops: ['t/2', 't/'].map(key => ({ op: 'delete-prefix', prefix: `${base}${key}` })) })
    t.equal(applied().length, 0)
    t.same(await woken, new Set(affected))
    t.same(
      tables()
        .keysHeldBy('s')
        .map(each => each.key),
      ['t', 'u'],
    )
    t.equal(tables().kvList('').index, revision)
    const before = read()
    await scene.reopen()
    t.strictSame(read(), before, 'as after a restart')
  })
}

t.test('delete-tree in a transaction, and the deletion of a partition', async t => {
  const { store, tables, transactions, close } = await catalogScene()
  t.teardown(close)
  await fill(store)
  await fill(store, 'partition/p/kv/t/')
  await store.txn({ ops: [putRecord(keys.partition('p'), { name: 'p' })] })
  await store.txn({ ops: [{ op: 'delete', key: keys.partition('p') }, ...deletionOf('p')] })
  t.equal(tables.partition('p'), undefined)
  await t.rejects(transactions.run([kv('delete-tree', 't/'), kv('set', 't/1')]), /delete the tree in a separate transaction/)
  t.equal(tables.kvList('').value.length, count)
  const listed = t.capture(tables, 'kvList', tables.kvList.bind(tables))
  t.match(await transactions.run([kv('delete-tree', 't/'), kv('check-not-exists', 't/1'), kv('set', 'u')]), { ok: true })
  t.equal(listed().length, 0)
  t.same(
    tables.kvList('').value.map(each => each.key),
    ['u'],
  )
})
