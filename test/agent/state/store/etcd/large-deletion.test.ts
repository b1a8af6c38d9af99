/** One transaction that deletes more records than fit into one of etcd's usual responses. */
import { setTimeout as sleep } from 'node:timers/promises'
import t, { type Test } from 'tap'
import { catalogFloors } from '../../../../../src/agent/state/catalog/floors.ts'
import { Connection } from '../../../../../src/agent/state/store/etcd/connection.ts'
import { openEtcdStore } from '../../../../../src/agent/state/store/etcd/etcd-store.ts'
import { Feed } from '../../../../../src/agent/state/store/etcd/feed.ts'
import { KeySpace } from '../../../../../src/agent/state/store/etcd/key-space.ts'
import { Mirror } from '../../../../../src/agent/state/store/etcd/mirror.ts'
import { deletion, put as putKey } from '../../../../../src/agent/state/store/etcd/requests.ts'
import { OwnRecords } from '../../../../../src/agent/state/store/own-records.ts'
import type { Op, WatchBatch } from '../../../../../src/agent/state/store/store.ts'
import { systemClock, type Clock } from '../../../../../src/lib/clock.ts'
import { silentLogger } from '../../../../../src/lib/log.ts'
import { etcdApi } from '../../../../../src/wire/grpc/etcd-api.ts'
import { Event } from '../../../../../src/wire/gen/etcd.ts'
import { isDeep } from '../../../../support/deep.ts'
import { skipWithoutEtcd, startEtcd } from '../../../../support/etcd.ts'

const put = (key: string): Op => ({ op: 'put', key, value: Buffer.alloc(0) })

// Either deletion exceeds gRPC's default limit of 4 MiB. On a busy machine, that of 60,000 records can outlast a write's deadline.
const [records, keyBytes] = isDeep ? [60_000, 70] : [5000, 1000]

t.test(`the deletion of ${records} records at once reaches every server, and writes go on`, { skip: skipWithoutEtcd }, async t => {
  const etcd = await startEtcd()
  t.teardown(() => etcd.close())
  const open = () => openEtcdStore({ endpoints: etcd.endpoints, prefix: 'large', logger: silentLogger() })
  const [one, two] = [await open(), await open()]
  t.teardown(() => Promise.all([one.close(), two.close()]))
  for (let from = 0; from < records; from += 1000) {
    await one.txn({ ops: Array.from({ length: 1000 }, (_, i) => put(`a/${from + i}`.padEnd(keyBytes, 'x'))) })
  }
  t.equal((await one.txn({ ops: [{ op: 'delete-prefix', prefix: 'a/' }] })).ok, true)
  t.equal((await two.txn({ ops: [put('after')] })).ok, true)
  t.same((await two.list('a/')).entries, [])
})

/* oxlint-disable typescript/unbound-method -- spies call them with their objects */
const tree = (prefix: string): string[] => Array.from({ length: 1000 }, (_, i) => `${prefix}${i}`)

async function scene(t: Test, keys: string[]) {
  const etcd = await startEtcd()
  t.teardown(() => etcd.close())
  const clock: Clock = Object.assign(Object.create(systemClock) as Clock, { monotonicMs: () => process.uptime() * 1000 })
  const options = { endpoints: etcd.endpoints, logger: silentLogger(), clock }
  const open = () => openEtcdStore({ ...options, prefix: 'p', floors: catalogFloors })
  const feeds: Feed[] = []
  const { start } = Feed.prototype
  t.capture(Feed.prototype, 'start', function (this: Feed) {
    feeds.push(this)
    return start.call(this)
  })
  const [writer, reader] = [await open(), new OwnRecords(await open(), 'me')]
  t.teardown(() => Promise.all([writer.close(), reader.close()]))
  for (let at = 0; at < keys.length; at += 1000) await writer.txn({ ops: keys.slice(at, at + 1000).map(put) })
  await reader.catchUp()
  const batches: WatchBatch[] = []
  reader.watch('', reader.revision, { onBatch: batch => batches.push(batch), onCompacted: () => t.fail('everything was read again') })
  return { writer, reader, batches, options, feed: feeds.at(-1)! }
}

t.test('only prefixes that are left empty are removed as a whole', { skip: skipWithoutEtcd }, async t => {
  const { writer, reader, batches } = await scene(t, [...['kv/a/', 'kv/c/', 'kv/d/', 'kv/e/'].flatMap(tree), 'kv/b', 'kv/d/kept'])
  const deleted = t.capture(Mirror.prototype, 'delete', Mirror.prototype.delete)
  await writer.txn({
    ops: [
      ...['kv/c/', 'kv/a/'].map((prefix): Op => ({ op: 'delete-prefix', prefix })),
      ...['own/me/local', 'own/other/local', 'm'].map(put),
    ],
  })
  await reader.catchUp()
  t.equal(deleted().length, 0)
  t.same(
    batches[0]!.events.slice(-3).map(each => each.key),
    ['kv/c/999', 'local', 'm'],
  )
  const singly = (prefix: string) => tree(prefix).map((key): Op => ({ op: 'delete', key }))
  await writer.txn({ ops: singly('kv/d/') })
  await writer.txn({ ops: [...singly('kv/e/'), put('kv/e/new')] })
  await reader.catchUp()
  t.same(
    batches.map(each => each.deletedPrefixes?.toSorted()),
    [['kv/a/', 'kv/c/'], undefined, undefined],
  )
  t.same(
    (await reader.list('kv/')).entries.map(each => each.key),
    ['kv/b', 'kv/d/kept', 'kv/e/new'],
  )
})

for (const breaks of [false, true]) {
  t.test(`a sliced deletion is atomic and in order${breaks ? ', although its watch breaks' : ''}`, { skip: skipWithoutEtcd }, async t => {
    const { writer, reader, batches, feed, options } = await scene(t, tree('kv/t/'))
    await writer.close()
    const connection = new Connection(options)
    t.teardown(() => connection.close())
    const { bytes, revision } = feed
    // Every step uses up its slice, however fast the host is.
    let nowMs = performance.now()
    performance.now = () => (nowMs += 5)
    t.teardown(() => void Reflect.deleteProperty(performance, 'now'))
    const states = new Set<string>()
    const decoded = t.capture(Event, 'decode', Event.decode)
    const opened = t.capture(Connection.prototype, 'open', Connection.prototype.open)
    let openedEarly = 0
    let mostDecoded = 0
    let wasPreparing = false
    const observe = () => {
      const { mirror } = feed
      states.add([batches.length, mirror.size, mirror.get('kv/t/0') !== undefined, mirror.get('kv/t/999') !== undefined].join())
      mostDecoded = Math.max(mostDecoded, decoded().length)
      if (!wasPreparing && feed.bytes > bytes && feed.revision === revision) {
        wasPreparing = true
        if (breaks) feed.reopen()
      }
      if (wasPreparing && batches.length === 0) {
        openedEarly += opened().length
        // Makes the preparation outlast the backoff before a new watch.
        Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 0.1)
      }
      timer = setImmediate(observe)
    }
    let timer = setImmediate(observe)
    t.teardown(() => clearImmediate(timer))
    // Directly, so that the second revision arrives while the first one is prepared.
    const space = new KeySpace('p')
    const { key, rangeEnd } = space.records('kv/t/')
    for (const [id, op] of [deletion(key, rangeEnd), putKey(space.record('kv/t/0'), Buffer.alloc(0))].entries()) {
      await connection.call(etcdApi.txn, { compare: [], success: [op, putKey(space.head, Buffer.from([id]))], failure: [] }, 5000)
    }
    while (feed.revision < revision + 2) await sleep(10)
    await sleep(10)
    await reader.catchUp()
    t.ok(wasPreparing, 'the event loop runs meanwhile')
    t.equal(openedEarly, 0, 'the watch is not replaced meanwhile')
    t.ok(mostDecoded < 100, 'decoding is sliced')
    t.same([...states], ['0,1000,true,true', '1,0,false,false', '2,1,true,false'], 'readers see each revision whole and in order')
    t.same(
      batches.map(each => each.events.length),
      [1000, 1],
    )
  })
}
