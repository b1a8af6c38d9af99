/** Data of earlier formats are migrated once, whole, and with their revisions; data of a newer format are refused. */
import t from 'tap'
import { openEmbeddedStore } from '../../../../src/agent/state/store/embedded.ts'
import type { Migration } from '../../../../src/agent/state/store/migration.ts'
import type { Store } from '../../../../src/agent/state/store/store.ts'
import { silentLogger } from '../../../../src/lib/log.ts'
import { temporaryDirectory } from '../../../support/temporary-directory.ts'

const logger = silentLogger()
const value = (text: string) => Buffer.from(text)

/** Swaps the keys `a` and `b`, removes `gone`, and makes every value upper case. */
const third: Migration = {
  format: 3,
  about: 'test',
  entry({ key, value }) {
    const moved = key === 'a' ? 'b' : key === 'b' ? 'a' : key
    return key === 'gone' ? undefined : { key: moved, value: Buffer.from(Buffer.from(value).toString().toUpperCase()) }
  },
}
const fourth: Migration = { format: 4, about: 'test', entry: ({ key, value }) => ({ key: `${key}/4`, value }) }

async function contents(store: Store): Promise<[string, string, number, number][]> {
  const { entries } = await store.list('')
  return entries.map(({ key, value, createRevision, modRevision }) => [key, Buffer.from(value).toString(), createRevision, modRevision])
}

void t.test('each step is taken once, in order, and keeps revisions and leases', async t => {
  const dir = temporaryDirectory('migration')
  const old = await openEmbeddedStore({ dir, logger })
  const lease = await old.lease(60_000)
  await old.txn({ ops: [{ op: 'put', key: 'a', value: value('first'), lease: lease.id }] })
  await old.txn({ ops: ['b', 'gone', 'same'].map(key => ({ op: 'put', key, value: value(key) })) })
  await old.txn({ ops: [{ op: 'put', key: 'b', value: value('second') }] })
  const { revision } = old
  await old.close()

  const migrated = [
    ['a/4', 'SECOND', 3, 4],
    ['b/4', 'FIRST', 2, 2],
    ['same/4', 'SAME', 3, 3],
  ]
  for (const _ of ['migrates', 'finds nothing to do']) {
    const store = await openEmbeddedStore({ dir, logger, migrations: [fourth, third] })
    t.same(await contents(store), migrated)
    t.equal(store.revision, revision)
    await store.close()
  }
  const later = {
    nowMs: () => Date.now() + 120_000,
    monotonicMs: () => performance.now(),
    after: (ms: number, run: () => void) => timer(ms, run),
  }
  const store = await openEmbeddedStore({ dir, logger, migrations: [fourth, third], clock: later })
  while ((await store.get('b/4')) !== undefined) await new Promise(resolve => setTimeout(resolve, 5))
  t.same(await contents(store), [migrated[0], migrated[2]], 'the lease has ended, and its key went with it under its new name')
  await store.close()
})

function timer(ms: number, run: () => void): { cancel(): void } {
  const made = setTimeout(run, ms)
  return { cancel: () => clearTimeout(made) }
}

void t.test('data of a newer format are refused by name, and stay as they are', async t => {
  const dir = temporaryDirectory('migration')
  const newer = await openEmbeddedStore({ dir, logger, migrations: [third, fourth] })
  await newer.txn({ ops: [{ op: 'put', key: 'a', value: value('x') }] })
  await newer.close()
  await t.rejects(openEmbeddedStore({ dir, logger, migrations: [third] }), {
    code: 'unavailable',
    message: `the data in ${dir} have format 4, and this isthmus reads formats up to 3; start the newer isthmus that wrote them, or choose another data_dir`,
  })
  const again = await openEmbeddedStore({ dir, logger, migrations: [third, fourth] })
  t.same(await contents(again), [['a', 'x', 2, 2]])
  await again.close()
})

void t.test('a step that fails changes nothing', async t => {
  const dir = temporaryDirectory('migration')
  const old = await openEmbeddedStore({ dir, logger })
  await old.txn({ ops: ['a', 'b', 'c'].map(key => ({ op: 'put', key, value: value(key) })) })
  const before = await contents(old)
  await old.close()
  const failing: Migration = {
    format: 3,
    about: 'test',
    entry(old) {
      if (old.key === 'c') throw new Error('c is damaged')
      return { ...old, key: `new/${old.key}` }
    },
  }
  await t.rejects(openEmbeddedStore({ dir, logger, migrations: [failing] }), { message: /c is damaged/ })
  const again = await openEmbeddedStore({ dir, logger })
  t.same(await contents(again), before)
  await again.close()
})
