/** Secrets are sealed in the store: bound to their record, found in no file but that of the key, and sealed when data of earlier releases open. */
import { execFileSync } from 'node:child_process'
import { readdirSync, readFileSync, renameSync, statSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { keys, secretsOf } from '../../../../src/agent/state/catalog/keys.ts'
import { openClusterStore } from '../../../../src/agent/state/catalog/open-cluster-store.ts'
import { openStore } from '../../../../src/agent/state/catalog/open-store.ts'
import {
  addToKeyFile,
  keyFileOf,
  newClusterKey,
  parseKeys,
  readKeyFile,
  writeKeyFile,
} from '../../../../src/agent/state/store/cluster-key.ts'
import { Seal } from '../../../../src/agent/state/store/seal.ts'
import type { Entry, Store, WatchBatch } from '../../../../src/agent/state/store/store.ts'
import { silentLogger } from '../../../../src/lib/log.ts'
import { temporaryDirectory } from '../../../support/temporary-directory.ts'

const logger = silentLogger()

/** A data directory as a release without sealed secrets left it. */
function released(): string {
  const dir = temporaryDirectory('seal')
  execFileSync('tar', ['-xzf', 'test/golden/released/1098ea9/west-data.tgz', '-C', dir])
  return join(dir, 'data')
}

const open = (dir: string) => openClusterStore({ dir, logger })
const text = (entry: Entry | undefined) => entry && Buffer.from(entry.value).toString()
const put = (store: Store, key: string, value: string) => store.txn({ ops: [{ op: 'put', key, value: Buffer.from(value) }] })

/** Files of a data directory that contain a text, the key file aside. */
function filesWith(dir: string, text: string): string[] {
  const files = readdirSync(dir, { recursive: true, withFileTypes: true }).filter(each => each.isFile() && each.name !== 'cluster-key')
  return files.filter(each => readFileSync(join(each.parentPath, each.name)).includes(text)).map(each => each.name)
}

t.test('a sealed value opens with its key, for its record, unchanged', t => {
  const [key, other] = [newClusterKey(), newClusterKey()]
  const seal = new Seal([key])
  const sealed = seal.seal(Buffer.from('secret'), 'ca-key/a')
  t.equal(seal.open(sealed, 'ca-key/a')?.toString(), 'secret')
  t.equal(new Seal([other, key]).open(sealed, 'ca-key/a')?.toString(), 'secret', 'a key that no longer seals still opens')
  t.equal(seal.open(sealed, 'ca-key/b'), undefined)
  t.equal(new Seal([other]).open(sealed, 'ca-key/a'), undefined)
  const bytes = Buffer.from(sealed, 'base64')
  for (let i = 0; i < bytes.length; i += 1) {
    const changed = Buffer.from(bytes)
    changed[i]! ^= 1
    t.equal(seal.open(changed.toString('base64'), 'ca-key/a'), undefined, `byte ${i}`)
  }
  for (const text of ['', 'A', sealed.slice(0, 20), '%%']) t.equal(seal.open(text, 'ca-key/a'), undefined)
  t.end()
})

t.test('the engine sees no secret, and readers see nothing else', async t => {
  const dir = temporaryDirectory('seal')
  const store = await open(dir)
  const batches: WatchBatch[] = []
  store.watch('', store.revision, { onBatch: batch => batches.push(batch), onCompacted: () => t.fail('compacted') })
  const records = {
    'ca-key/a': 'opens-1',
    'query/a': '{"name":"a","token":"opens-2"}',
    'query/b': '{"name":"b","token":""}',
    'local/n/check/a': '{"definition":{"http":"http://a","header":{"Authorization":["opens-3"]},"body":"opens-4"}}',
    'acl/auth-method/a': '{"name":"a","config":{"sealed":"opens-5"}}',
    'kv/a': '{"value":"b3BlbnM="}',
  }
  for (const [key, value] of Object.entries(records)) await put(store, key, value)
  t.same(Object.fromEntries((await store.list('')).entries.map(entry => [entry.key, text(entry)])), records)
  t.same(
    batches.map(({ events: [event] }) => Buffer.from(event!.value!).toString()),
    Object.values(records),
  )
  t.equal(text(await store.get('ca-key/a')), 'opens-1')
  const stored = Object.fromEntries((await store.engine.list('')).entries.map(entry => [entry.key, text(entry)!]))
  t.notMatch(JSON.stringify(stored), /opens-/)
  t.equal(stored['query/b'], records['query/b'], 'without a secret a record stays as it is')
  t.match(stored['query/a'], /^\{"name":"a","token":\{"sealed":"/, 'the rest of a record can be read')
  await put(store.engine, 'ca-key/moved', stored['ca-key/a']!)
  t.equal(await store.get('ca-key/moved'), undefined, 'a value that was moved to another record does not open')
  await store.close()
  t.same(filesWith(dir, 'opens-'), [])
  t.equal(statSync(keyFileOf(dir)).mode & 0o777, 0o600)
})

t.test('data of an earlier release are sealed at the first start, and no page of the file keeps a secret', async t => {
  const dir = released()
  const before = await openStore({ dir, logger })
  await put(before, 'ca-key/deleted', 'was-here-once')
  await before.txn({ ops: [{ op: 'delete', key: 'ca-key/deleted' }] })
  const { entries, revision } = await before.list('')
  await before.close()
  const pem = entries.find(({ key }) => key.startsWith('ca-key/'))!
  const secrets = [text(pem)!.split('\n')[1]!, 'was-here-once', 'PRIVATE KEY']
  t.same(
    secrets.map(secret => filesWith(dir, secret)),
    secrets.map(() => ['data.mdb']),
  )
  const store = await open(dir)
  t.same(await store.list(''), { entries, revision }, 'every record is there, with its revisions')
  await store.close()
  t.same(
    secrets.map(secret => filesWith(dir, secret)),
    secrets.map(() => []),
  )
  t.same(readdirSync(dir).sort(), ['cluster-key', 'isthmus.lock.spare', 'store', 'store-commits'])
})

t.test('without the right key the start names the file and the ways out', async t => {
  const dir = temporaryDirectory('seal')
  const store = await open(dir)
  await put(store, 'ca-key/a', 'secret')
  await put(store, 'query/a', '{"name":"a","token":"secret"}')
  await store.close()
  const file = keyFileOf(dir)
  const [key] = readKeyFile(file)!
  renameSync(file, `${file}.away`)
  const ways = `isthmus operator key import --data-dir ${dir} FILE. If it is lost, write ${key!.id} into ${dir}/cluster-key-reset`
  await t.rejects(open(dir), { code: 'unavailable', message: `${file} is missing, which decrypts` })
  await t.rejects(open(dir), { message: ways })
  t.throws(() => statSync(file), 'no key is made that would open nothing')
  const wrong = newClusterKey()
  writeKeyFile(file, [wrong])
  await t.rejects(open(dir), { code: 'unavailable', message: `${file} does not contain the cluster key ${key!.id}` })
  writeFileSync(file, 'what?')
  await t.rejects(open(dir), { code: 'invalid', message: `${file} is not a cluster key` })
  writeKeyFile(file, [wrong])
  addToKeyFile(file, parseKeys(readFileSync(`${file}.away`, 'utf8'), 'export'))
  const again = await open(dir)
  t.equal(text(await again.get('ca-key/a')), 'secret', 'an imported key opens')
  await again.close()
  // The start has sealed everything with the first key of the file.
  writeKeyFile(file, [newClusterKey()])
  writeFileSync(join(dir, 'cluster-key-reset'), `${wrong.id}\n`)
  const reset = await open(dir)
  t.same((await reset.list('')).entries.map(text), ['{"name":"a"}'], 'what the lost key sealed is given up')
  await reset.close()
  t.same(readdirSync(dir).sort(), ['cluster-key', 'cluster-key.away', 'isthmus.lock.spare', 'store', 'store-commits'])
})

t.test('each class of keys is known to be secret or not', t => {
  const secret = [
    'query',
    'check',
    'peeringSecrets',
    'caCredentials',
    'caKey',
    'localService',
    'localCheck',
    'localToken',
    'localProxyToken',
    'aclToken',
    'aclAuthMethod',
  ]
  const open = `observed restore node service configEntry kv session sessionLocks queryName peering trustBundle imported importedChunk virtualIp virtualAddress
    caConfiguration caRoot caIssuance member joinToken aclSecret aclPolicy aclRole aclName aclBindingRule aclBootstrap aclMode localNode localConfigured localEpoch lockDelay leader lostNode removedNode generation server clusterKey
    proxySightings importedFreshness autopilot dataFormat partition partialRestore partialBackup latestBackup audit clusterIp serviceRoute pod podRanges
    externalName suspension sharePeriod pendingChange revoked holder peerKeys formerPeer appliedFile history portOwner openRestriction notified notifyPending drain stop security loopbackDns metricsPort metricsPorts
    departure departures ofRemovedPartition removedPartitions ancestor rollback`
  const ofSeveral = 'ofQuery importedChunks importedGeneration importedPrefixes localAll localRecordOf'
  const judged = new Set([...secret, ...`${open} ${ofSeveral}`.split(/\s+/)])
  t.same(
    Object.keys(keys).filter(each => !judged.has(each)),
    [],
    'add a new class here, and to `secrets` in keys.ts if it opens something',
  )
  const keyOf = (name: string) => (keys as unknown as Record<string, (...parts: string[]) => string>)[name]!('a', 'b', 'c', 'd')
  t.same(
    secret.filter(name => secretsOf(keyOf(name)) === undefined),
    [],
  )
  t.end()
})
