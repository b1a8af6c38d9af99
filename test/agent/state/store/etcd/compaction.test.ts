/** Servers drop old revisions of etcd: those of the last minutes stay, and one server does the work. */
import { status } from '@grpc/grpc-js'
import t from 'tap'
import { Compaction } from '../../../../../src/agent/state/store/etcd/compaction.ts'
import { Connection } from '../../../../../src/agent/state/store/etcd/connection.ts'
import { Refusal } from '../../../../../src/agent/state/store/etcd/errors.ts'
import { openEtcdStore } from '../../../../../src/agent/state/store/etcd/etcd-store.ts'
import { KeySpace } from '../../../../../src/agent/state/store/etcd/key-space.ts'
import { put, readRevision } from '../../../../../src/agent/state/store/etcd/requests.ts'
import { systemClock } from '../../../../../src/lib/clock.ts'
import { silentLogger } from '../../../../../src/lib/log.ts'
import { etcdApi } from '../../../../../src/wire/grpc/etcd-api.ts'
import { skipWithoutEtcd, startEtcd } from '../../../../support/etcd.ts'
import { FakeClock } from '../../../../support/fake-clock.ts'

const logger = silentLogger()

void t.test('revisions older than five rounds are dropped, by the first server that gets to it', { skip: skipWithoutEtcd }, async t => {
  const etcd = await startEtcd()
  t.teardown(() => etcd.close())
  const store = await openEtcdStore({ endpoints: etcd.endpoints, prefix: 'c', logger, compact: false })
  const connection = new Connection({ endpoints: etcd.endpoints, logger, clock: systemClock })
  t.teardown(async () => {
    connection.close()
    await store.close()
  })
  const keys = new KeySpace('c')
  const newest = async () => (await connection.call(etcdApi.range, readRevision(keys.head), 2000)).header!.revision
  const first = await newest()
  /** The oldest revision that can still be read. */
  const oldest = async () => {
    for (let revision = first; ; revision += 1) {
      try {
        await connection.call(etcdApi.range, readRevision(keys.head, revision), 2000)
        return revision - first
      } catch {
        // Dropped.
      }
    }
  }
  const feeds = [0, 1].map(() => ({ seen: first, bytes: 0 }))
  const [a, b] = feeds.map(feed => new Compaction({ connection, keys, feed, clock: new FakeClock(), logger, compact: true })) as [
    Compaction,
    Compaction,
  ]
  const found: number[][] = []
  for (let round = 0; round < 8; round += 1) {
    for (let i = 0; i < 10; i += 1) await store.txn({ ops: [{ op: 'put', key: 'k', value: Buffer.from('x') }] })
    const seen = await newest()
    for (const feed of feeds) feed.seen = seen
    await a.round()
    const afterA = await oldest()
    await b.round()
    found.push([afterA, await oldest()])
  }
  t.same(found, [
    [0, 0],
    [0, 0],
    [0, 0],
    [0, 0],
    [0, 0],
    [10, 10],
    [20, 20],
    [30, 30],
  ])
  // So much was written that less than five rounds are kept.
  feeds[0]!.bytes = 2 ** 30
  await a.round()
  t.equal(await oldest(), 80)
  a.close()
  b.close()
})

void t.test('a server that may not compact reports it, unless etcd compacts by itself', { skip: skipWithoutEtcd }, async t => {
  const etcd = await startEtcd()
  t.teardown(() => etcd.close())
  const root = new Connection({ endpoints: etcd.endpoints, logger, clock: systemClock })
  t.teardown(() => root.close())
  // Older versions of etcd let any user compact.
  const call: Connection['call'] = (method, ...rest) =>
    Object.is(method, etcdApi.compact)
      ? Promise.reject(new Refusal(status.PERMISSION_DENIED, 'permission denied'))
      : root.call(method, ...rest)
  const [keys, clock, feed] = [new KeySpace('c'), new FakeClock(), { seen: 0, bytes: 0 }]
  const compaction = new Compaction({ connection: { call } as Connection, keys, feed, clock, logger, compact: true })
  compaction.close()
  const write = { compare: [], success: [put(keys.head, Buffer.from('x'))], failure: [] }
  for (let round = 0; round < 8; round += 1) {
    feed.seen = (await root.call(etcdApi.txn, write, 2000)).header!.revision
    await compaction.round()
  }
  t.equal(compaction.isOverdue, false)
  await clock.advance(4 * 3_600_000)
  await compaction.round()
  t.equal(compaction.isOverdue, true)
  await root.call(etcdApi.compact, { revision: feed.seen }, 2000)
  await compaction.round()
  t.equal(compaction.isOverdue, false)
})

void t.test('fences are deleted after a day', { skip: skipWithoutEtcd }, async t => {
  const etcd = await startEtcd()
  t.teardown(() => etcd.close())
  const clock = new FakeClock()
  const connection = new Connection({ endpoints: etcd.endpoints, logger, clock: systemClock })
  t.teardown(() => connection.close())
  const keys = new KeySpace('c')
  for (const [id, hours] of Object.entries({ old: 25, new: 23 })) {
    const value = Buffer.from(JSON.stringify({ at: clock.nowMs() - hours * 3_600_000 }))
    await connection.call(etcdApi.txn, { compare: [], success: [put(keys.fence(id), value)], failure: [] }, 2000)
  }
  const compaction = new Compaction({ connection, keys, feed: { seen: 1, bytes: 0 }, clock, logger, compact: true })
  await compaction.round()
  compaction.close()
  const { kvs } = await connection.call(etcdApi.range, { ...keys.fences, limit: 0, revision: 0, keysOnly: true }, 2000)
  t.same(
    kvs.map(({ key }) => key.toString()),
    ['c/fence/new'],
  )
})
