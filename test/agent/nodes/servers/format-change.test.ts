/** A rolling upgrade to a made-up next format of stored data: servers of both builds read and write them, and the data change when all can read the new one. */
import { buffer } from 'node:stream/consumers'
import t from 'tap'
import { migrations } from '../../../../src/agent/state/catalog/open-store.ts'
import { latestFormat, type Migration, type StoredValue } from '../../../../src/agent/state/store/migration.ts'
import type { Store } from '../../../../src/agent/state/store/store.ts'
import { verified } from '../../../../src/lib/text/checked-json.ts'
import { previousRelease } from '../../../../src/lib/version.ts'
import { FakeClock, passTime } from '../../../support/fake-clock.ts'
import { severalServers } from '../../../support/scenes/several-servers.ts'
import { eventually } from '../../../support/until.ts'

const format = latestFormat(migrations) + 1

/** The next build stores the flags of a key as `marks`. */
const next: Migration = {
  format,
  about: 'flags of keys are called marks',
  entry: old => (old.key.startsWith('kv/') ? { key: old.key, value: renamed(old, 'flags', 'marks') } : old),
  back: entry => (entry.key.startsWith('kv/') ? renamed(entry, 'marks', 'flags') : entry.value),
}

function renamed({ value }: StoredValue, from: string, to: string): Uint8Array {
  const text = Buffer.from(value).toString()
  return text.includes(`"${from}"`) ? Buffer.from(text.replace(`"${from}"`, `"${to}"`)) : value
}

const upTo = (last: number) => migrations.filter(step => step.format <= last)
const write = (store: Store, key: string, value: string) => store.txn({ ops: [{ op: 'put', key, value: Buffer.from(value) }] })
const read = async (store: Store, key: string) =>
  Buffer.from((await store.get(key))!.value)
    .toString()
    .trimEnd()

t.test('stored data keep their format until all servers read the next one', async t => {
  const clock = new FakeClock()
  const cluster = await severalServers({ clock })
  t.teardown(() => cluster.close())
  const old = await cluster.start('one')
  const updated = await cluster.start('two', [...migrations, next])
  await write(old.store, 'kv/a', '{"value":"","flags":1}')
  await write(updated.store, 'kv/b', '{"value":"","marks":2}')
  const forms = async (store: Store) => [await read(store, 'kv/a'), await read(store, 'kv/b')]
  const [former, latest] = [
    ['{"value":"","flags":1}', '{"value":"","flags":2}'],
    ['{"value":"","marks":1}', '{"value":"","marks":2}'],
  ]
  t.same(await forms(old.store), former)
  t.same(await forms(updated.store), latest)
  t.same(
    (await updated.store.list('kv/')).entries.map(({ value }) => Buffer.from(value).toString()),
    latest,
  )
  await passTime(clock, updated.view, 120_000)
  t.same(await forms(updated.view), former, 'an older server lives')

  await old.closing.close()
  await eventually(async () => {
    await passTime(clock, updated.view, 1000)
    return updated.parts.servers.isLeading
  })
  await passTime(clock, updated.view, 30_000)
  t.same(await forms(updated.view), former, 'it may come back')
  await passTime(clock, updated.view, 120_000)
  await eventually(async () => (await forms(updated.view)).join() === latest.join())
  t.same(await forms(updated.store), latest)
  t.match(JSON.parse(await read(updated.view, 'cluster/format')), { format, from: format })
  await t.rejects(cluster.start('one'), {
    message: `the data of this cluster have format ${format}, and this isthmus reads formats up to ${format - 1}; install the version that the other servers have`,
  })
})

t.test('an older server that was away while the format changed ends, and writes nothing', async t => {
  const cluster = await severalServers()
  t.teardown(() => cluster.close())
  const old = await cluster.start('one')
  const updated = await cluster.start('two', [...migrations, next])
  const { format: shared } = updated.store as unknown as { format: { raise(): Promise<void> } }
  await shared.raise()
  await old.left
  await t.rejects(write(old.store, 'kv/a', '{}'), { code: 'unavailable', message: /install the version that the other servers have/ })
})

t.test('a backup takes the steps of its data, and one of a newer format is refused', async t => {
  const cluster = await severalServers()
  t.teardown(() => cluster.close())
  const old = await cluster.start('one')
  await write(old.store, 'kv/a', '{"value":"","flags":1}')
  const before = await buffer((await old.parts.backup.save()).archive)
  const updated = await cluster.start('two', [...migrations, next])
  await write(updated.store, 'kv/a', '{"value":"","marks":2}')
  const after = await buffer((await updated.parts.backup.save()).archive)
  await updated.parts.backup.restore([before])
  t.equal(await read(updated.store, 'kv/a'), '{"value":"","marks":1}')
  await t.rejects(old.parts.backup.restore([after]), { code: 'invalid', message: `its data have format ${format}` })
})

t.test('a server starts only beside the previous release, and locks out older ones at once', async t => {
  const cluster = await severalServers()
  t.teardown(() => cluster.close())
  const old = await cluster.start('one', upTo(previousRelease.protocol - 1))
  await t.rejects(cluster.start('two'), { message: 'The server one runs a release before 0.6.0. Upgrade it.' })
  await old.closing.close()
  await cluster.start('two')
  await t.rejects(cluster.start('one', upTo(previousRelease.protocol - 1)), { message: /install the version that the other servers have/ })
  await t.resolves(cluster.start('one', upTo(previousRelease.protocol)), 'the previous release may still return')
})

t.test('shared records without checksums get them', async t => {
  const clock = new FakeClock()
  const cluster = await severalServers({ clock })
  t.teardown(() => cluster.close())
  const old = await cluster.start('one', upTo(5))
  const [rule, key] = ['config/service-defaults/api', 'kv/a']
  await write(old.store, rule, '{"kind":"service-defaults","name":"api"}')
  const { revision } = await write(old.store, key, '{"value":"","flags":1}')
  await old.closing.close()
  const updated = await cluster.start('two')
  const hasChecksum = async (key: string) => {
    const { value } = (await updated.view.get(key))!
    return verified(value, key)!.length < value.length
  }
  await eventually(async () => {
    await passTime(clock, updated.view, 10_000)
    return (await read(updated.view, 'cluster/format')).includes(`"from":${format - 1}`)
  })
  t.ok(await hasChecksum(rule), 'a rule gets one at once')
  t.equal((await updated.store.get(key))!.modRevision, revision, 'a key keeps its index')
  await write(updated.store, key, '{"value":"","flags":2}')
  t.ok(await hasChecksum(key), 'and gets one with its next write')
})

t.test('an altered shared record is reported, and never served', async t => {
  const cluster = await severalServers()
  t.teardown(() => cluster.close())
  const { store, view, parts } = await cluster.start('one')
  await parts.kv.put('a', Buffer.from('1'), { flags: 4n })
  await write(
    view,
    'kv/a',
    Buffer.from((await view.get('kv/a'))!.value)
      .toString()
      .replace('"4"', '"5"'),
  )
  await parts.tables.catchUp()
  const message = /the store in etcd is damaged: the record "kv\/a" does not match its checksum/
  t.equal(parts.tables.kv('a').value?.flags, '4', 'the running server keeps the intact value')
  t.match(parts.traffic.heard().writeFailure, message, 'it reports the problem')
  await t.rejects(cluster.start('two'), { message }, 'another server does not start')
  await view.txn({ ops: [{ op: 'delete', key: 'kv/a' }] })
  await parts.tables.catchUp()
  t.equal(store.problem, undefined, 'the advised deletion ends the problem')
  await t.resolves(cluster.start('two'), 'and lets servers start')
})
