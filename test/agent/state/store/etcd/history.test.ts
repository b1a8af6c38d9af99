/** Whatever happens to etcd while a server is away, that server afterwards has what a new one reads, or confirms and writes nothing. */
import { cpSync, renameSync, rmSync } from 'node:fs'
import t, { type Test } from 'tap'
import { Connection } from '../../../../../src/agent/state/store/etcd/connection.ts'
import { openEtcdStore, type EtcdStoreOptions } from '../../../../../src/agent/state/store/etcd/etcd-store.ts'
import { judgeHistory } from '../../../../../src/agent/state/store/etcd/history.ts'
import { readContents } from '../../../../../src/agent/state/store/etcd/contents.ts'
import { KeySpace } from '../../../../../src/agent/state/store/etcd/key-space.ts'
import { parseEndpoint } from '../../../../../src/agent/state/store/etcd/member.ts'
import { Mirror } from '../../../../../src/agent/state/store/etcd/mirror.ts'
import { readRevision } from '../../../../../src/agent/state/store/etcd/requests.ts'
import type { Op, Store } from '../../../../../src/agent/state/store/store.ts'
import { systemClock } from '../../../../../src/lib/clock.ts'
import { messageOf } from '../../../../../src/lib/errors.ts'
import { createLogger, silentLogger } from '../../../../../src/lib/log.ts'
import { etcdApi } from '../../../../../src/wire/grpc/etcd-api.ts'
import { quickElection, skipWithoutEtcd, startEtcd } from '../../../../support/etcd.ts'
import { startRelay } from '../../../../support/network/relay.ts'
import { eventually, until } from '../../../../support/until.ts'

t.jobs = 6
const beside = { skip: skipWithoutEtcd, buffered: true }
const logger = silentLogger()
const put = (key: string, value = '', lease?: string): Op => ({ op: 'put', key, value: Buffer.from(value), ...(lease && { lease }) })
const records = async (store: Store) =>
  (await store.list('')).entries.map(({ key, value, modRevision }) => `${key}=${String(value)} at ${modRevision}`)
const caughtUp = (store: Store) =>
  eventually(() =>
    store.catchUp()!.then(
      () => true,
      () => false,
    ),
  )

/** On a busy machine, a first try may end for lack of time. */
const refusal = (work: () => Promise<unknown>, text: RegExp) =>
  until(`a refusal like ${String(text)}`, () =>
    work().then(
      () => 'it was done',
      (error: unknown) => text.test(messageOf(error)) && 'refused',
    ),
  )

async function scene(t: Test) {
  const etcd = await startEtcd({ flags: quickElection })
  t.teardown(() => etcd.close())
  const { endpoints } = etcd
  const member = etcd.members[0]!
  const relay = await startRelay(t, Number(new URL(member.endpoint).port))
  const connection = new Connection({ endpoints, logger, clock: systemClock })
  t.teardown(() => connection.close())
  const open = async (options: Partial<EtcdStoreOptions> = {}): Promise<Store> => {
    const store = await openEtcdStore({ endpoints, prefix: 'p', logger, compact: false, startMs: 60_000, ...options })
    t.teardown(() => store.close())
    return store
  }
  const whileStopped = async (work: () => void) => {
    await member.stop()
    work()
    await member.start()
  }
  const backup = `${member.directory}.backup`
  return {
    member,
    relay,
    connection,
    open,
    openAway: () => open({ endpoints: [`http://127.0.0.1:${relay.port}`] }),
    save: () => whileStopped(() => cpSync(member.directory, backup, { recursive: true })),
    restore: () =>
      whileStopped(() => {
        rmSync(member.directory, { recursive: true })
        renameSync(backup, member.directory)
      }),
    empty: () => whileStopped(() => rmSync(member.directory, { recursive: true })),
    compact: async () => {
      const ask = () => connection.call(etcdApi.range, readRevision(Buffer.from('k')), 5000).catch(() => undefined)
      const { revision } = (await until('etcd answers', ask)).header!
      await connection.call(etcdApi.compact, { revision }, 5000)
      // etcd removes the old revisions after its answer.
      await eventually(async () =>
        /^etcd_debugging_mvcc_db_compaction_keys_total [1-9]/m.test(await (await fetch(`${member.health}/metrics`)).text()),
      )
    },
  }
}

// Two writes are lost with the restore.
for (const [writes, isCompacted] of [
  [2, false],
  [5, false],
  [5, true],
] as const) {
  void t.test(`a restore of etcd is noticed after ${writes} new writes${isCompacted ? ' and a compaction' : ''}`, beside, async t => {
    const { relay, open, openAway, save, restore, compact } = await scene(t)
    const away = await openAway()
    await away.txn({ ops: [put('k', 'saved')] })
    await save()
    for (const key of ['k', 'lost']) await away.txn({ ops: [put(key, 'lost')] })
    const { revision } = away
    relay.silence()
    await restore()
    const fresh = await open()
    for (let i = 0; i < writes; i += 1) await fresh.txn({ ops: [put(i === 0 ? 'k' : `new/${i}`, 'new')] })
    if (isCompacted) await compact()
    relay.resume()
    await caughtUp(away)
    const first = await records(away)
    await fresh.catchUp()
    t.same(first, await records(fresh))
    t.ok((await away.get('floor/all'))!.modRevision > revision, 'no index falls')
    t.ok((await away.txn({ ops: [put('k', 'next')] })).ok)
  })
}

void t.test('a deletion is not missed if etcd is compacted at exactly its revision', beside, async t => {
  const { relay, open, openAway, compact } = await scene(t)
  const [near, away] = [await open(), await openAway()]
  await away.txn({ ops: [put('allowed'), put('other')] })
  relay.silence()
  await near.txn({ ops: [{ op: 'delete', key: 'allowed' }] })
  await compact()
  relay.resume()
  await caughtUp(away)
  t.equal(await away.get('allowed'), undefined)
})

void t.test('a history differs if a deletion was left out, or another lease has ended', beside, async t => {
  const { open, connection } = await scene(t)
  const keys = new KeySpace('p')
  const store = await open()
  const [a, b] = [await store.lease(60_000), await store.lease(60_000)]
  await store.txn({ ops: [put('a', '', a.id), put('b', '', b.id)] })
  const ended = (await readContents(connection, keys, new Mirror())).mirror.get('a')!
  await connection.call(etcdApi.leaseRevoke, { id: ended.lease }, 5000)
  const position = await readContents(connection, keys, new Mirror())
  const verdicts = [await judgeHistory(connection, keys, position)]
  position.mirror.put(ended)
  verdicts.push(await judgeHistory(connection, keys, position))
  position.mirror.delete('b')
  verdicts.push(await judgeHistory(connection, keys, position))
  t.same(verdicts, ['same', 'replaced', 'replaced'])
})

void t.test('a server keeps its data when those of etcd are gone, also once another one starts there, and says so', beside, async t => {
  const { open, empty } = await scene(t)
  const store = await open()
  await store.txn({ ops: [put('k', 'kept')] })
  const before = await records(store)
  await empty()
  for (const found of [/^nothing is left under the prefix p\//, /^a new cluster has begun/]) {
    await eventually(() => found.test(store.problem ?? ''))
    t.equal(await refusal(() => store.txn({ ops: [put('k')] }), found), 'refused')
    t.equal(await refusal(() => store.catchUp()!, /isthmus snapshot save --stale/), 'refused')
    await open()
  }
  t.same(await records(store), before)
})

void t.test('an endpoint that is a cluster of its own is named and not used, and no store begins there', beside, async t => {
  const [own, stray] = await Promise.all([scene(t), scene(t)])
  await (await own.open()).txn({ ops: [put('k', 'kept')] })
  const endpoints = [stray.member.endpoint, own.member.endpoint]
  const lines: string[] = []
  const store = await own.open({
    endpoints,
    logger: createLogger({ level: 'error', stream: { write: (line: string) => void lines.push(line) } }),
  })
  t.equal(String((await store.get('k'))?.value), 'kept')
  t.match(JSON.parse(await until('a line', async () => lines[0])), { strays: [stray.member.endpoint], msg: /another cluster of etcd/ })
  const members = await until('a stray member', async () => {
    const all = await store.members!()!
    return all.length === 2 && all[0]!.isHealthy && all
  })
  t.same(members, [
    { name: 'm0', address: new URL(own.member.endpoint).host, isHealthy: true },
    { name: stray.member.endpoint, address: new URL(stray.member.endpoint).host, isHealthy: false, stray: 'unlisted' },
  ])
  t.equal(await refusal(() => own.open({ endpoints, prefix: 'new', startMs: 1 }), /different clusters of etcd/), 'refused')
  await own.member.stop()
  t.equal(await refusal(() => own.open({ endpoints, startMs: 1 }), /has fewer members than/), 'refused')
  await eventually(() => /has fewer members/.test(store.problem ?? ''))
  await own.member.start()
  await caughtUp(store)
  t.ok((await store.txn({ ops: [put('k', 'next')] })).ok)
  const { count } = await stray.connection.call(
    etcdApi.range,
    { ...new KeySpace('p').everything, limit: 0, revision: 0, keysOnly: true },
    5000,
  )
  t.equal(count, 0)
})

void t.test('an endpoint is dialled at its port, also at the default one of its scheme', async t => {
  const urls = ['https://etcd.test:443', 'http://[::1]:80/', 'http://etcd.test:443', 'https://etcd.test', 'http://[::80]']
  t.same(
    urls.map(url => parseEndpoint(url, {}).address),
    ['etcd.test:443', '[::1]:80', 'etcd.test:443', 'etcd.test:2379', '[::80]:2379'],
  )
})
