/** Refusals of etcd that do not mean what they seem to: another member would answer, or the write was made. */
import { Server, ServerCredentials, status, type sendUnaryData } from '@grpc/grpc-js'
import t from 'tap'
import { openEtcdStore } from '../../../../../src/agent/state/store/etcd/etcd-store.ts'
import { messageOf } from '../../../../../src/lib/errors.ts'
import { silentLogger } from '../../../../../src/lib/log.ts'
import { etcdApi } from '../../../../../src/wire/grpc/etcd-api.ts'
import { skipWithoutEtcd, startEtcd } from '../../../../support/etcd.ts'

const logger = silentLogger()

/** Answers as a member that is not promoted yet does since etcd 3.5; before, the code was UNAVAILABLE. */
async function startLearner(): Promise<{ endpoint: string; close(): void }> {
  const server = new Server()
  const refuse = (_call: unknown, answer: sendUnaryData<never>) =>
    answer({ code: status.FAILED_PRECONDITION, details: 'etcdserver: rpc not supported for learner' })
  const { range, txn } = etcdApi
  server.addService({ range, txn }, { range: refuse, txn: refuse })
  const port = await new Promise<number>((resolve, reject) => {
    server.bindAsync('127.0.0.1:0', ServerCredentials.createInsecure(), (error, bound) => (error ? reject(error) : resolve(bound)))
  })
  return { endpoint: `http://127.0.0.1:${port}`, close: () => server.forceShutdown() }
}

void t.test('a member that only learns is not used', { skip: skipWithoutEtcd }, async t => {
  const [etcd, learner] = [await startEtcd(), await startLearner()]
  t.teardown(async () => {
    learner.close()
    await etcd.close()
  })
  await (await openEtcdStore({ endpoints: etcd.endpoints, prefix: 'l', logger })).close()
  const store = await openEtcdStore({ endpoints: [learner.endpoint, ...etcd.endpoints], prefix: 'l', logger, startMs: 2000 })
  t.teardown(() => store.close())
  t.ok((await store.txn({ ops: [{ op: 'put', key: 'k', value: Buffer.from('x') }] })).ok)
})

void t.test('a write that etcd refuses because it is full was not made', { skip: skipWithoutEtcd }, async t => {
  const etcd = await startEtcd({ flags: { 'quota-backend-bytes': String(8 * 1024 * 1024) } })
  t.teardown(() => etcd.close())
  const stores = await Promise.all(
    Array.from({ length: 16 }, (_, i) => openEtcdStore({ endpoints: etcd.endpoints, prefix: `full-${i}`, logger })),
  )
  t.teardown(() => Promise.all(stores.map(store => store.close())))
  const value = Buffer.alloc(100_000)
  const refused = await Promise.all(
    stores.map(async store => {
      for (let i = 0; ; i += 1) {
        try {
          await store.txn({ ops: [{ op: 'put', key: String(i), value }] })
        } catch (error) {
          return { store, key: String(i), reason: messageOf(error) }
        }
      }
    }),
  )
  for (const { store, key, reason } of refused) {
    t.match(reason, /database space exceeded/)
    await store.catchUp()
    t.equal(await store.get(key), undefined)
  }
})

void t.test('an etcd whose members differ is reported at once, with what to do', { skip: skipWithoutEtcd }, async t => {
  const etcd = await startEtcd()
  t.teardown(() => etcd.close())
  const store = await openEtcdStore({ endpoints: etcd.endpoints, prefix: 'c', logger })
  t.teardown(() => store.close())
  const alarm = { action: 'ACTIVATE', memberID: '1', alarm: 'CORRUPT' }
  await fetch(`${etcd.endpoints[0]}/v3/maintenance/alarm`, { method: 'POST', body: JSON.stringify(alarm) })
  await t.rejects(store.txn({ ops: [{ op: 'put', key: 'k', value: Buffer.from('x') }] }), {
    code: 'unavailable',
    message: /corrupt cluster; the members of etcd have different data: replace .* "etcdctl alarm disarm"$/,
  })
})
