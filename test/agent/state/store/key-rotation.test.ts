// A new cluster key: everything is sealed with it while the store is used, and nothing is lost whenever the process is killed.
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { readdirSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import t from 'tap'
import { secretsOf } from '../../../../src/agent/state/catalog/keys.ts'
import { openClusterStore } from '../../../../src/agent/state/catalog/open-cluster-store.ts'
import {
  addNewKey,
  addToKeyFile,
  keyFileOf,
  newClusterKey,
  readKeyFile,
  writeKeyFile,
} from '../../../../src/agent/state/store/cluster-key.ts'
import { Seal } from '../../../../src/agent/state/store/seal.ts'
import { keyIdsOf, sealRecord } from '../../../../src/agent/state/store/sealed-records.ts'
import type { SealedStore } from '../../../../src/agent/state/store/sealed-store.ts'
import { floorPrefix, type Op } from '../../../../src/agent/state/store/store.ts'
import { silentLogger } from '../../../../src/lib/log.ts'
import { runSeed as seed, seeded } from '../../../support/seeded.ts'

const logger = silentLogger()
const open = (dir: string) => openClusterStore({ dir, logger })
const put = (key: string, value: string): Op => ({ op: 'put', key, value: Buffer.from(value) })

const records: Record<string, string> = {
  'acl/token/a': '{"secretId":"opens-1"}',
  'ca-key/a': 'opens-2',
  'kv/a': '{"value":""}',
  'query/a': '{"name":"a","token":"opens-3"}',
  'query/b': '{"name":"b","token":""}',
}

async function contents(store: SealedStore): Promise<Record<string, string>> {
  const entries = (await store.list('')).entries.filter(({ key }) => !key.startsWith(floorPrefix))
  return Object.fromEntries(entries.map(({ key, value }) => [key, Buffer.from(value).toString()]))
}

/** Ids of the keys that something in the store is sealed with. */
async function keyIds(store: SealedStore): Promise<string[]> {
  const { entries } = await store.engine.list('')
  return [...new Set(entries.flatMap(({ key, value }) => keyIdsOf(value, secretsOf(key) ?? [])))]
}

t.test('a new key seals all records of a store in use, and the former one is not needed any more', async t => {
  const dir = join(t.testdir({}), 'data')
  const file = keyFileOf(dir)
  const store = await open(dir)
  await store.txn({ ops: Object.entries(records).map(([key, value]) => put(key, value)) })
  const [former] = readKeyFile(file)!
  const sealed = Buffer.from((await store.engine.get('ca-key/a'))!.value).toString()
  t.equal(await store.sealAgain(), 0, 'without a new key there is nothing to do')

  const next = addNewKey(file)
  t.same(
    readKeyFile(file)!.map(({ id }) => id),
    [next.id, former!.id],
  )
  t.equal(await store.sealAgain(), 3)
  t.same(await keyIds(store), [next.id])
  t.same(await contents(store), records)
  // A record with a secret that no key opens keeps it.
  const unknown = new Seal([newClusterKey()])
  const closed = sealRecord(unknown, 'query/c', Buffer.from('{"name":"c","token":"opens-4"}'), ['token'])
  await store.engine.txn({ ops: [{ op: 'put', key: 'query/c', value: closed }] })
  const last = addNewKey(file)
  t.equal(await store.sealAgain(), 3)
  t.same((await keyIds(store)).sort(), [last.id, unknown.keyId].sort())
  await store.txn({ ops: [{ op: 'delete', key: 'query/c' }] })
  await store.close()

  await (await open(dir)).close()
  t.notOk(readFileSync(join(dir, 'store', 'data.mdb')).includes(sealed), 'no page of the file holds what a former key has sealed')
  t.same(readdirSync(dir).sort(), ['cluster-key', 'isthmus.lock.spare', 'store', 'store-commits'])
  writeKeyFile(file, [last])
  const again = await open(dir)
  t.same(await contents(again), records)
  await again.close()
})

t.test('the agent seals with no key that is not kept', async t => {
  const dir = join(t.testdir({}), 'data')
  const store = await open(dir)
  t.teardown(() => store.close())
  await store.txn({ ops: [put('ca-key/a', 'secret')] })
  const present = readKeyFile(keyFileOf(dir))!
  writeKeyFile(keyFileOf(dir), [newClusterKey()])
  await t.rejects(store.sealAgain(), { code: 'conflict', message: `does not contain the cluster key ${present[0]!.id}` })
  addToKeyFile(keyFileOf(dir), present)
  t.equal(await store.sealAgain(), 1)
})

const program = fileURLToPath(new URL('key-changer.js', import.meta.url))

t.setTimeout(300_000)

t.test('whenever the process is killed, every secret opens at the next start, with one key', async t => {
  t.comment(`ISTHMUS_SEED=${seed}`)
  const random = seeded(seed)
  const dir = join(t.testdir({}), 'data')
  const secrets = Object.fromEntries(Array.from({ length: 300 }, (_, i) => [`ca-key/${i}`, `secret ${i}`]))
  const first = await open(dir)
  for (let i = 0; i < 300; i += 100)
    await first.txn({
      ops: Object.entries(secrets)
        .slice(i, i + 100)
        .map(([key, value]) => put(key, value)),
    })
  await first.close()
  for (let round = 0; round < (process.env['ISTHMUS_DEEP'] === '1' ? 40 : 4); round += 1) {
    const child = spawn(process.execPath, [program, dir], { stdio: ['ignore', 'pipe', 'inherit'] })
    t.teardown(() => child.kill('SIGKILL'))
    await once(child.stdout, 'data')
    await new Promise(resolve => setTimeout(resolve, random() * 300))
    child.kill('SIGKILL')
    const [code, signal] = (await once(child, 'exit')) as [number | null, string | null]
    t.same(code, null, 'the process did not exit by itself')
    t.same(signal, 'SIGKILL', 'it was killed')
    const store = await open(dir)
    t.same(await contents(store), secrets)
    t.same(await keyIds(store), [readKeyFile(keyFileOf(dir))![0]!.id])
    await store.close()
  }
})
