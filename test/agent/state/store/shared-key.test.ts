/** The cluster key of several servers on one store: how each gets it, how it is replaced while they run, and what happens when it is lost. */
import { randomBytes } from 'node:crypto'
import { mkdirSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { secretsOf } from '../../../../src/agent/state/catalog/keys.ts'
import { migrations } from '../../../../src/agent/state/catalog/open-store.ts'
import { openClusterStoreOfMany } from '../../../../src/agent/state/catalog/open-cluster-store.ts'
import { addNewKey, keyFileOf, readKeyFile } from '../../../../src/agent/state/store/cluster-key.ts'
import { openEmbeddedStore } from '../../../../src/agent/state/store/embedded.ts'
import { keyIdsOf } from '../../../../src/agent/state/store/sealed-records.ts'
import type { SealedStore } from '../../../../src/agent/state/store/sealed-store.ts'
import { StoreLayer } from '../../../../src/agent/state/store/store-layer.ts'
import { floorPrefix } from '../../../../src/agent/state/store/store.ts'
import { silentLogger } from '../../../../src/lib/log.ts'
import { eventually } from '../../../support/until.ts'

const logger = silentLogger()
const encryptKey = Buffer.alloc(32, 1)

/** Each server closes its own view of the store. */
class View extends StoreLayer {
  override close(): Promise<void> {
    return Promise.resolve()
  }
}

async function scene(t: Test) {
  const shared = await openEmbeddedStore({ dir: undefined, logger })
  const opened: SealedStore[] = []
  t.teardown(async () => {
    for (const store of opened) await store.close().catch(() => {})
    await shared.close()
  })
  const root = t.testdir({})
  const dirOf = (name: string) => join(root, name)
  return {
    shared,
    fileOf: (name: string) => keyFileOf(dirOf(name)),
    dirOf,
    /** Opens the store as the server with this name. */
    open: async (name: string, key: Buffer | 'none' = encryptKey) => {
      mkdirSync(dirOf(name), { recursive: true })
      const openEngine = () => Promise.resolve(new View(shared))
      const store = await openClusterStoreOfMany({
        dir: dirOf(name),
        encryptKey: key === 'none' ? undefined : key,
        migrations,
        openEngine,
        logger,
      })
      opened.push(store)
      return store
    },
  }
}

const write = (store: SealedStore, key: string, value: string) => store.txn({ ops: [{ op: 'put', key, value: Buffer.from(value) }] })
const read = async (store: SealedStore, key: string) => {
  const entry = await store.get(key)
  return entry && Buffer.from(entry.value).toString()
}

/** Ids of the keys that something in the store is sealed with. */
async function keyIds(store: SealedStore): Promise<string[]> {
  const { entries } = await store.engine.list('')
  return [...new Set(entries.flatMap(({ key, value }) => keyIdsOf(value, secretsOf(key) ?? [])))]
}

t.test('servers that start at once on an empty store have one key', async t => {
  const { open, fileOf } = await scene(t)
  const names = ['one', 'two', 'three']
  const stores = await Promise.all(names.map(name => open(name)))
  await write(stores[0]!, 'ca-key/a', 'secret')
  t.same(await Promise.all(stores.map(each => read(each, 'ca-key/a'))), ['secret', 'secret', 'secret'])
  t.equal(new Set(names.map(name => readKeyFile(fileOf(name))![0]!.id)).size, 1)
})

t.test('a new key counts on all servers at once, also on one that was away, and on a new one', async t => {
  const { open, fileOf } = await scene(t)
  const [one, two, three] = [await open('one'), await open('two'), await open('three')]
  await write(one, 'ca-key/a', 'secret')
  await write(two, 'local/two/check/a', '{"definition":{"body":"hidden"}}')
  await three.close()
  const former = one.seal.keyId
  const next = addNewKey(fileOf('one'))
  t.equal(await one.sealAgain(), 1)
  t.same(one.seal.keyId, next.id, 'the first server uses the new key')
  t.same(two.seal.keyId, next.id, 'the second server uses it, too')
  await eventually(async () => (await keyIds(two)).join() === next.id)
  t.same(await read(two, 'ca-key/a'), 'secret', 'the shared secret is still readable')
  t.same(await read(two, 'local/two/check/a'), '{"definition":{"body":"hidden"}}', "the server's local secret is still readable")
  await write(two, 'ca-key/b', 'later')
  t.equal(await read(one, 'ca-key/b'), 'later')
  // Without the same encrypt: a server that has the former key gets the new one.
  const again = await open('three', 'none')
  const fresh = await open('four')
  t.same(await read(again, 'ca-key/b'), 'later', 'the server that was away reads the secret')
  t.same(await read(fresh, 'ca-key/b'), 'later', 'a new server reads it')
  for (const name of ['one', 'two', 'three', 'four']) {
    t.same(
      readKeyFile(fileOf(name))!.map(({ id }) => id),
      [next.id, former],
      name,
    )
  }
  t.equal(await two.sealAgain(), 0)
})

t.test('a server that cannot write a new key writes it once it can', async t => {
  const { open, fileOf } = await scene(t)
  const [one, two] = [await open('one'), await open('two')]
  const obstacle = `${fileOf('two')}.${process.pid}.new`
  mkdirSync(obstacle)
  const former = two.seal.keyId
  const next = addNewKey(fileOf('one'))
  await one.sealAgain()
  t.same(two.seal.keyId, next.id, 'the server uses the new key')
  t.same(readKeyFile(fileOf('two'))![0]!.id, former, 'its key file still has the former one')
  rmSync(obstacle, { recursive: true })
  await eventually(() => readKeyFile(fileOf('two'))![0]!.id === next.id)
})

t.test('a key that was replaced while no server ran counts from the next start', async t => {
  const { open, fileOf } = await scene(t)
  const [one, two] = [await open('one'), await open('two')]
  await write(one, 'ca-key/a', 'secret')
  await one.close()
  const next = addNewKey(fileOf('one'))
  const again = await open('one')
  t.same(again.seal.keyId, next.id, 'the restarted server uses the new key')
  t.same(two.seal.keyId, next.id, 'the running server uses it, too')
  t.same(await keyIds(again), [next.id])
  t.equal(await read(two, 'ca-key/a'), 'secret')
})

t.test('encrypt can be changed server by server', async t => {
  const { open } = await scene(t)
  const changed = randomBytes(32)
  const one = await open('one')
  await write(one, 'ca-key/a', 'secret')
  await open('two')
  await t.rejects(open('three', changed), { message: /the key of "encrypt" here is not that of the other servers; set the same "encrypt"/ })
  await one.close()
  const again = await open('one', changed)
  t.equal(await read(await open('three', changed), 'ca-key/a'), 'secret')
  await t.rejects(open('four'), { message: /is not that of the other servers/ })
  t.equal(await read(again, 'ca-key/a'), 'secret')
})

t.test('a lost key comes back from the store, or is given up by an operator', async t => {
  const { open, fileOf } = await scene(t)
  const one = await open('one')
  await write(one, 'ca-key/a', 'secret')
  await one.close()
  rmSync(fileOf('one'))
  const again = await open('one')
  t.equal(await read(again, 'ca-key/a'), 'secret')
  const { keyId } = again.seal
  await again.close()

  rmSync(fileOf('one'))
  await t.rejects(open('one', 'none'), {
    message: `this server does not have the cluster key ${keyId}, which decrypts the secrets of the store, and the configuration has no "encrypt"`,
  })
  await t.rejects(open('one', randomBytes(32)), { message: `If no server has it any more, stop all of them and write ${keyId} into ` })
  writeFileSync(`${fileOf('one')}-reset`, `${keyId}\n`)
  const reset = await open('one', randomBytes(32))
  t.same(await read(reset, 'ca-key/a'), undefined, 'the secret of the lost key is gone')
  t.same(reset.seal.keyId === keyId, false, 'the server has another key')
  await write(reset, 'ca-key/a', 'new')
  t.same(await keyIds(reset), [reset.seal.keyId])
})

t.test('a server whose cluster is not in the store does not make a new one', async t => {
  const { open, shared, dirOf } = await scene(t)
  const one = await open('one')
  await one.close()
  const { entries } = await shared.list('')
  await shared.txn({ ops: entries.filter(({ key }) => !key.startsWith(floorPrefix)).map(({ key }) => ({ op: 'delete' as const, key })) })
  await t.rejects(open('one'), {
    message: /one belongs to a cluster, and the store that this server shares with others is empty; check store\.etcd/,
  })
  rmSync(join(dirOf('one'), 'server-id'))
  await open('one')
})
