/** Several servers with one store on etcd: each sees what the others write, whatever happens to its connection. */
import { cpSync, renameSync, rmSync } from 'node:fs'
import t, { type Test } from 'tap'
import { Tables } from '../../../../../src/agent/state/catalog/tables/tables.ts'
import { Connection } from '../../../../../src/agent/state/store/etcd/connection.ts'
import { openEtcdStore, type EtcdStoreOptions } from '../../../../../src/agent/state/store/etcd/etcd-store.ts'
import { storeLimits, type FloorRule, type Op, type Store, type WatchEvent } from '../../../../../src/agent/state/store/store.ts'
import { systemClock } from '../../../../../src/lib/clock.ts'
import { createLogger, silentLogger } from '../../../../../src/lib/log.ts'
import { etcdApi } from '../../../../../src/wire/grpc/etcd-api.ts'
import { skipWithoutEtcd, startEtcd } from '../../../../support/etcd.ts'
import { startRelay } from '../../../../support/network/relay.ts'
import { eventually } from '../../../../support/until.ts'
import { collect } from '../compliance.ts'

const skip = skipWithoutEtcd
const logger = silentLogger()
const etcd = skip ? undefined! : await startEtcd()
if (!skip) t.teardown(() => etcd.close())
// Most of their time is waiting.
t.jobs = 6
const beside = { skip, buffered: true }

let count = 0
const prefixes = new WeakMap<Store, string>()
/** Servers of a new cluster. */
async function servers(t: Test, number: number, options: Partial<EtcdStoreOptions> = {}): Promise<Store[]> {
  count += 1
  const prefix = `servers-${count}`
  const stores: Store[] = []
  for (let i = 0; i < number; i += 1) stores.push(await openEtcdStore({ endpoints: etcd.endpoints, prefix, logger, ...options }))
  t.teardown(() => Promise.all(stores.map(store => store.close())))
  for (const store of stores) prefixes.set(store, prefix)
  return stores
}

/** One more server of the cluster that a store belongs to. */
async function another(t: Test, store: Store, options: Partial<EtcdStoreOptions> = {}): Promise<Store> {
  const opened = await openEtcdStore({ endpoints: etcd.endpoints, prefix: prefixes.get(store)!, logger, ...options })
  t.teardown(() => opened.close())
  return opened
}

const put = (key: string, value = '', lease?: string): Op => ({ op: 'put', key, value: Buffer.from(value), ...(lease && { lease }) })
const contents = async (store: Store) => {
  const { entries, revision } = await store.list('')
  return { revision, entries: entries.map(({ value, ...rest }) => ({ ...rest, value: Buffer.from(value).toString() })) }
}

void t.test('a write is seen by another server that catches up, with the same revisions', beside, async t => {
  const [a, b] = (await servers(t, 2)) as [Store, Store]
  const seen = collect(b, '', b.revision)
  for (let i = 0; i < 20; i += 1) {
    const [writer, reader] = i % 2 === 0 ? [a, b] : [b, a]
    const { revision } = await writer.txn({ ops: [put('k', String(i))] })
    await reader.catchUp()
    const entry = await reader.get('k')
    t.same(String(entry!.value), String(i), 'the other server reads the value')
    t.same(entry!.modRevision, revision, 'it has the same revision')
  }
  t.same(await contents(a), await contents(b))
  t.equal(seen.batches.length, 20)
  const askedMs = performance.now()
  await a.catchUp()
  t.ok(a.lagMs <= performance.now() - askedMs, 'the lag counts from the last confirmation')
})

void t.test('a server that starts later has the same records and revisions, also after a jump of them', beside, async t => {
  // Of its own, because the writes of others skip revisions.
  const own = await startEtcd()
  t.teardown(() => own.close())
  const { endpoints } = own
  const [a] = (await servers(t, 1, { endpoints })) as [Store]
  await a.txn({ ops: [put('first')] })
  await a.txn({ ops: [put('k')], after: 5000 })
  await a.txn({ ops: [put('l')], after: 7000 })
  await a.txn({ ops: [put('m')] })
  const b = await another(t, a, { endpoints })
  t.same(await contents(b), await contents(a))
  t.same(
    (await contents(b)).entries.map(({ key, modRevision }) => [key, modRevision]),
    [
      ['first', 2],
      ['k', 5001],
      ['l', 7001],
      ['m', 7002],
    ],
  )
  const results = []
  for (const modRevision of [2, 3, 5000, 5001]) results.push((await b.txn({ compare: [{ key: 'k', modRevision }], ops: [put('k')] })).ok)
  t.same(results, [false, false, false, true])
  await b.close()
})

void t.test('of two servers that change a record at once, one is refused, and no increment is lost', beside, async t => {
  const stores = await servers(t, 3)
  let refused = 0
  const increment = async (store: Store) => {
    for (;;) {
      const entry = await store.get('counter')
      const { ok } = await store.txn({
        compare: [{ key: 'counter', modRevision: entry?.modRevision ?? 0 }],
        ops: [put('counter', String(Number(entry ? String(entry.value) : 0) + 1))],
      })
      if (ok) return
      refused += 1
    }
  }
  await Promise.all(stores.flatMap(store => Array.from({ length: 20 }, () => increment(store))))
  await stores[0]!.catchUp()
  t.equal(String((await stores[0]!.get('counter'))!.value), '60')
  t.ok(refused > 0)
})

void t.test('after etcd was restored from a backup, servers that go on have its data, and higher revisions', beside, async t => {
  const etcd = await startEtcd()
  t.teardown(() => etcd.close())
  const member = etcd.members[0]!
  const [a, b] = (await servers(t, 2, { endpoints: etcd.endpoints })) as [Store, Store]
  await a.txn({ ops: [put('k', 'old'), put('l', 'old')] })
  const kept = await contents(a)
  const backup = `${member.directory}.backup`
  await member.stop('SIGTERM')
  cpSync(member.directory, backup, { recursive: true })
  await member.start()
  for (const value of ['new', 'newer']) await a.txn({ ops: [put('k', value), put('m', value)] })
  await b.catchUp()
  const before = b.revision
  const seen = [collect(a, '', before), collect(b, '', before)]
  const tables = await Tables.open(b)
  t.teardown(() => tables.close())
  const reads = () => [tables.kv('k'), tables.kvList(''), tables.instances('web'), tables.configEntries(), tables.sessions()]
  const waiting = reads().map(({ topics }) => tables.waitFor(topics, before, 60_000))
  await member.stop('SIGTERM')
  rmSync(member.directory, { recursive: true })
  renameSync(backup, member.directory)
  await member.start()
  await Promise.all(seen.map(each => each.until(1)))
  t.same(
    seen.map(each => each.batches),
    [[], []],
  )
  const { entries, revision } = await contents(a)
  t.same(
    entries.filter(({ key }) => !key.startsWith('floor/')),
    kept.entries,
  )
  t.ok(revision > before)
  await tables.reached(revision)
  if (
    t.same(
      reads().filter(({ index }) => index <= before),
      [],
      'every index rises',
    )
  ) {
    t.ok((await Promise.all(waiting)).every(Boolean), 'blocking queries return')
  }
  t.ok((await b.txn({ ops: [put('k', 'next')] })).revision > revision)
  await a.catchUp()
  t.same(await contents(a), await contents(b))
})

void t.test('a new cluster beside others is told of: its name may have a typing error', beside, async t => {
  const warnings: unknown[] = []
  const logger = createLogger({ level: 'warn', stream: { write: (line: string) => void warnings.push(JSON.parse(line)) } })
  const open = async (prefix: string) => (await openEtcdStore({ endpoints: etcd.endpoints, prefix, logger })).close()
  for (const prefix of ['two/east', 'two/west', 'two/east', 'twofold']) await open(prefix)
  t.match(warnings, [{ prefix: 'two/west/', others: ['two/east/'] }])
  t.equal(warnings.length, 1)
})

void t.test('an etcd that has lost its data is not taken for an empty store', beside, async t => {
  const etcd = await startEtcd()
  t.teardown(() => etcd.close())
  const member = etcd.members[0]!
  const [a] = (await servers(t, 1, { endpoints: etcd.endpoints })) as [Store]
  await a.txn({ ops: [put('k', 'kept')] })
  const before = await contents(a)
  const seen = collect(a, '', a.revision)
  await member.stop('SIGTERM')
  const backup = `${member.directory}.backup`
  renameSync(member.directory, backup)
  await member.start()
  await t.rejects(a.txn({ ops: [put('k', 'into the void')] }), { code: 'unavailable', message: /nothing was written/ })
  await t.rejects(a.catchUp() as Promise<void>)
  t.same(await contents(a), before)
  await member.stop('SIGTERM')
  rmSync(member.directory, { recursive: true })
  renameSync(backup, member.directory)
  await member.start()
  await a.txn({ ops: [put('k', 'goes on')] })
  t.match(await contents(a), { entries: [{ key: 'k', value: 'goes on' }] })
  t.same(
    seen.batches.flatMap(({ events }) => events.map(({ value }) => String(value))),
    ['goes on'],
  )
})

/** A deleted record raises the floor that its value names. */
const floors: FloorRule = {
  raisedBy: ({ before, after }) => (before && String(before) !== String(after) && String(before) !== '{}' ? [String(before)] : []),
  raisedByPrefix: () => undefined,
}

void t.test('floors are those of the record as it is, although another server has just changed it', beside, async t => {
  const [a, b] = (await servers(t, 2, { floors })) as [Store, Store]
  for (let i = 0; i < 30; i += 1) {
    await Promise.all([a.txn({ ops: [put('k', `a${i}`)] }), b.txn({ ops: [put('k', `b${i}`)] })])
  }
  await a.txn({ ops: [{ op: 'delete', key: 'k' }] })
  await b.catchUp()
  const { entries } = await contents(b)
  // Each value that was there has gone, and left its floor.
  t.equal(entries.length, 60)
  t.same(await contents(a), await contents(b))
})

void t.test(
  'a transaction may have all operations and all conditions at once, on records whose floors depend on what they were',
  beside,
  async t => {
    const [a, b] = (await servers(t, 2, { floors })) as [Store, Store]
    const names = Array.from({ length: storeLimits.maxOps }, (_, i) => `${i % 50}/${i}`)
    await a.txn({ ops: names.map(key => put(key, `was ${key.split('/')[0]}`)) })
    const compare = Array.from({ length: storeLimits.maxCompares }, (_, i) => ({ key: `none/${i}`, modRevision: 0 }))
    const { ok, revision } = await a.txn({ compare, ops: names.map(key => put(key, 'is')) })
    t.ok(ok)
    await b.catchUp()
    const { entries } = await contents(b)
    t.same(entries.length, names.length + 50, 'all records and their 50 floors are stored')
    t.same(new Set(entries.map(each => each.modRevision)), new Set([revision]), 'all have the revision of the transaction')
    const refused = await a.txn({
      compare: [...compare.slice(1), { key: names[7]!, modRevision: 0 }],
      ops: names.map(key => put(key, 'lost')),
    })
    t.same(refused, { ok: false, revision })
  },
)

void t.test('what etcd deletes with the lease of a server that died raises floors, once', beside, async t => {
  const [a, b] = (await servers(t, 2, { floors })) as [Store, Store]
  const lease = await a.lease(1000)
  const { revision } = await a.txn({ ops: [put('k', 'gone', lease.id), put('other', 'stays')] })
  await a.close()
  const seen = collect(b, '', revision)
  await seen.until(2)
  t.same(
    seen.batches.map(({ events }) => events.map(({ key, value }) => [key, value && String(value)])),
    [[['k', null]], [['floor/gone', '{}']]],
  )
  seen.close()
})

void t.test('a lease ends on time, even a short one, unless it is renewed', beside, async t => {
  const [a, b] = (await servers(t, 2, { floors })) as [Store, Store]
  const lease = await a.lease(1800)
  const start = performance.now()
  const { revision } = await a.txn({ ops: [put('k', 'gone', lease.id)] })
  await new Promise(resolve => setTimeout(resolve, 300))
  t.equal(await lease.renew(), true)
  const seen = collect(b, '', revision)
  await seen.until(1)
  t.ok(performance.now() - start >= 2050)
  t.same(
    seen.batches.map(({ events }) => events.map(({ key }) => key)),
    [['floor/gone', 'k']],
  )
  t.equal(await lease.renew(), false)
  seen.close()
})

void t.test('a server that was cut off until its lease had ended takes nothing from its successor', beside, async t => {
  const relay = await startRelay(t, Number(new URL(etcd.endpoints[0]!).port))
  const [a] = (await servers(t, 1, { endpoints: [`http://127.0.0.1:${relay.port}`] })) as [Store]
  const b = await another(t, a)
  const lease = await a.lease(1000)
  await a.txn({ ops: [put('elected', 'a', lease.id)] })
  relay.silence()
  const next = await b.lease(60_000)
  await eventually(async () => {
    if (await b.get('elected')) return false
    return (await b.txn({ compare: [{ key: 'elected', modRevision: 0 }], ops: [put('elected', 'b', next.id)] })).ok
  })
  t.equal(String((await a.get('elected'))!.value), 'a')
  relay.resume()
  await eventually(async () => String((await a.get('elected'))?.value) === 'b')
  t.equal(await lease.renew(), false)
  await lease.revoke()
  await a.catchUp()
  t.equal(String((await a.get('elected'))!.value), 'b')
})

void t.test('two clusters in one etcd do not see each other', beside, async t => {
  const [a] = (await servers(t, 1)) as [Store]
  const [b] = (await servers(t, 1)) as [Store]
  await Promise.all([a.txn({ ops: [put('k', 'a')] }), b.txn({ ops: [put('k', 'b'), put('l')] })])
  await a.txn({ ops: [{ op: 'delete-prefix', prefix: '' }] })
  t.same((await contents(a)).entries.length, 0, 'the first cluster is empty')
  t.same((await contents(b)).entries.length, 2, 'the second cluster keeps its keys')
})

void t.test('a write whose answer was lost is made once, and is answered', beside, async t => {
  const relay = await startRelay(t, Number(new URL(etcd.endpoints[0]!).port))
  const [a, b] = (await servers(t, 2, { endpoints: [`http://127.0.0.1:${relay.port}`] })) as [Store, Store]
  const seen = collect(b, '', b.revision)
  const results: [string, number][] = []
  for (let round = 0; round < 3; round += 1) {
    const writes = Array.from({ length: 5 }, async (_, i) => {
      // One of them is alone, the others share a transaction.
      if (i > 0) await new Promise(resolve => setTimeout(resolve, 2))
      const key = `k/${round}/${i}`
      const { ok, revision } = await a.txn({ compare: [{ key, modRevision: 0 }], ops: [put(key)] })
      t.ok(ok)
      results.push([key, revision])
    })
    if (round > 0) await writes[0]
    relay.loseAnswers()
    await Promise.all(writes)
  }
  await b.catchUp()
  const told = seen.batches.flatMap(({ events }) => events.map(({ key, modRevision }): [string, number] => [key, modRevision]))
  t.equal(told.length, results.length)
  t.same(new Map(told), new Map(results))
})

void t.test('a server that was cut off while etcd dropped its history reads everything again', beside, async t => {
  // Of its own, because the others need their history.
  const own = await startEtcd()
  t.teardown(() => own.close())
  const { endpoints } = own
  const relay = await startRelay(t, Number(new URL(endpoints[0]!).port))
  const [a] = (await servers(t, 1, { endpoints })) as [Store]
  await a.txn({ ops: ['k', 'l', 'm'].map(key => put(key, 'old')) })
  const b = await another(t, a, { endpoints: [`http://127.0.0.1:${relay.port}`] })
  const seen = collect(b, '', b.revision)
  relay.silence()
  await a.txn({ ops: [put('k', 'new'), { op: 'delete', key: 'l' }] })
  await a.txn({ ops: [put('n', 'new')] })
  t.same((await contents(b)).entries.length, 3, 'it has not heard of it')
  const connection = new Connection({ endpoints, logger, clock: systemClock })
  const { header } = await connection.call(
    etcdApi.range,
    { key: Buffer.from('k'), rangeEnd: Buffer.alloc(0), limit: 0, revision: 0, keysOnly: true },
    5000,
  )
  await connection.call(etcdApi.compact, { revision: header!.revision }, 5000)
  connection.close()
  await t.rejects(b.catchUp()!, { code: 'unavailable' })
  t.ok(b.lagMs > 1000)
  relay.resume()
  await eventually(async () => (await b.get('n')) !== undefined)
  await Promise.all([a.catchUp(), b.catchUp()])
  t.same(await contents(b), await contents(a))
  t.same(seen.compacted, [a.revision], 'the watch is compacted at the current revision')
  t.same(seen.batches, [], 'it gets no events')
  const next = collect(b, '', seen.compacted[0]!)
  await a.txn({ ops: [put('o')] })
  await next.until(1)
  t.same(
    next.batches.map(({ events }) => events.map((event: WatchEvent) => event.key)),
    [['o']],
  )
  next.close()
})
