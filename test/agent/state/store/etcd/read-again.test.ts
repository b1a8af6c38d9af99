/** A server that has to read everything again after etcd has dropped history: no revision falls, and a restored etcd is noticed. */
import { cpSync, renameSync, rmSync } from 'node:fs'
import t, { type Test } from 'tap'
import { Connection } from '../../../../../src/agent/state/store/etcd/connection.ts'
import { openEtcdStore } from '../../../../../src/agent/state/store/etcd/etcd-store.ts'
import { readRevision } from '../../../../../src/agent/state/store/etcd/requests.ts'
import type { Op, Store } from '../../../../../src/agent/state/store/store.ts'
import { systemClock } from '../../../../../src/lib/clock.ts'
import { silentLogger } from '../../../../../src/lib/log.ts'
import { etcdApi } from '../../../../../src/wire/grpc/etcd-api.ts'
import { skipWithoutEtcd, startEtcd } from '../../../../support/etcd.ts'
import { startRelay } from '../../../../support/network/relay.ts'
import { eventually } from '../../../../support/until.ts'

t.jobs = 3
const beside = { skip: skipWithoutEtcd, buffered: true }
const logger = silentLogger()
const put = (key: string, value = '', lease?: string): Op => ({ op: 'put', key, value: Buffer.from(value), ...(lease && { lease }) })

async function scene(t: Test) {
  const etcd = await startEtcd()
  t.teardown(() => etcd.close())
  const { endpoints } = etcd
  const relay = await startRelay(t, Number(new URL(endpoints[0]!).port))
  const open = async (prefix: string, at = endpoints): Promise<Store> => {
    const store = await openEtcdStore({ endpoints: at, prefix, logger, compact: false })
    t.teardown(() => store.close())
    return store
  }
  const drop = async (): Promise<void> => {
    const connection = new Connection({ endpoints, logger, clock: systemClock })
    const { header } = await connection.call(etcdApi.range, readRevision(Buffer.from('k')), 5000)
    await connection.call(etcdApi.compact, { revision: header!.revision }, 5000)
    connection.close()
  }
  return { member: etcd.members[0]!, relay, open, cutOff: () => open('p', [`http://127.0.0.1:${relay.port}`]), drop }
}

void t.test('the end of a lease stays the newest revision', beside, async t => {
  const { relay, open, cutOff, drop } = await scene(t)
  const [a, b, other] = [await open('p'), await cutOff(), await open('other')]
  const lease = await a.lease(1000)
  await a.txn({ ops: [put('k', '', lease.id)] })
  await a.close()
  await b.catchUp()
  await eventually(async () => (await b.get('k')) === undefined)
  const { revision } = b
  let compacted = -1
  b.watch('', revision, { onBatch: () => t.fail('nothing was written'), onCompacted: at => (compacted = at) })
  relay.silence()
  for (let i = 0; i < 3; i += 1) await other.txn({ ops: [put('k')] })
  await drop()
  relay.resume()
  await eventually(() => compacted >= 0)
  t.same(compacted, revision, "the watch is compacted at the revision of the lease's end")
  t.same(b.revision, revision, 'the store stays at that revision')
})

void t.test('a backup that was restored with higher revisions, and without history, is noticed', beside, async t => {
  const { member, relay, open, cutOff, drop } = await scene(t)
  const a = await cutOff()
  await a.txn({ ops: [put('k', 'old')] })
  const backup = `${member.directory}.backup`
  await member.stop('SIGTERM')
  cpSync(member.directory, backup, { recursive: true })
  await member.start()
  for (const value of ['new', 'newer']) await a.txn({ ops: [put('k', value)] })
  const { revision } = a
  relay.silence()
  await member.stop('SIGTERM')
  rmSync(member.directory, { recursive: true })
  renameSync(backup, member.directory)
  await member.start()
  // As `etcdutl snapshot restore --bump-revision N --mark-compacted` does.
  const other = await open('other')
  for (let i = 0; i < 10; i += 1) await other.txn({ ops: [put('k')] })
  await drop()
  relay.resume()
  await eventually(async () => String((await a.get('k'))?.value) === 'old' && a.revision > revision)
  t.ok((await a.get('floor/all'))!.modRevision > revision, 'no index falls')
  t.ok((await a.txn({ ops: [put('k', 'next')] })).ok)
})

void t.test('a server starts although history is dropped while it reads', beside, async t => {
  const { open, drop } = await scene(t)
  const a = await open('p')
  const value = 'x'.repeat(90_000)
  for (let i = 0; i < 40; i += 1) await a.txn({ ops: Array.from({ length: 10 }, (_, j) => put(`${i}/${j}`, value)) })
  const dropping = (async () => {
    // On a busy machine, twenty rounds take longer than a store tries to start.
    const untilMs = performance.now() + 2000
    for (let i = 0; i < 20 && performance.now() < untilMs; i += 1) {
      await a.txn({ ops: [put('k')] })
      await drop()
    }
  })()
  const b = await open('p')
  await dropping
  t.equal((await b.list('')).entries.length, 401)
})
