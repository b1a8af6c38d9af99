/** Whatever happens to the files of the embedded store, before or while it is open, it serves what was written or reports the cause. */
import { spawnSync } from 'node:child_process'
import { closeSync, cpSync, openSync, readFileSync, renameSync, rmSync, statSync, truncateSync, utimesSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import t, { type Test } from 'tap'
import { openClusterStore } from '../../../../src/agent/state/catalog/open-cluster-store.ts'
import { openEmbeddedStore, type EmbeddedStoreOptions } from '../../../../src/agent/state/store/embedded.ts'
import { verifyStoreFile } from '../../../../src/agent/state/store/store-file.ts'
import type { Op, Store } from '../../../../src/agent/state/store/store.ts'
import { silentLogger } from '../../../../src/lib/log.ts'
import { runInSlices } from '../../../../src/lib/time/slices.ts'
import { temporaryDirectory } from '../../../support/temporary-directory.ts'
import { until } from '../../../support/until.ts'

const logger = silentLogger()
const isDeep = process.env['ISTHMUS_DEEP'] === '1'
const put = (store: Store, key: string, text = key) => store.txn({ ops: [{ op: 'put', key, value: Buffer.from(text) }] })
const keysOf = async (store: Store) => (await store.list('')).entries.map(({ key }) => key)

/** An open store with the key `rule`. */
async function scene(t: Test, options: Partial<EmbeddedStoreOptions> = {}) {
  const dir = join(temporaryDirectory('damage'), 'data')
  const open = async () => {
    const opened = await openEmbeddedStore({ dir, logger, ...options })
    t.teardown(() => opened.close())
    return opened
  }
  const store = await open()
  await put(store, 'rule', 'deny intruder')
  return { dir, store, open, file: join(dir, 'store', 'data.mdb') }
}

function alterRule(file: string): void {
  writeFileSync(file, readFileSync(file, 'latin1').replaceAll('intruder', 'intrudes'), { encoding: 'latin1', flag: 'r+' })
}

t.test('seeded corruptions are refused with a message, or are harmless', t => {
  const count = isDeep ? 1000 : 60
  const child = fileURLToPath(new URL('./corruptions.js', import.meta.url))
  const run = spawnSync(process.execPath, [child, temporaryDirectory('damage'), '0', String(count)], { encoding: 'utf8' })
  const results = run.stdout.split('\n').flatMap(line => (line ? (JSON.parse(line) as { kind: string; outcome: string }) : []))
  t.strictSame([run.status, run.signal, results.length], [0, null, count], `no signal ends the process ${run.stderr}`)
  const wrong = results.filter(({ outcome }) => outcome !== 'refused' && outcome !== 'harmless')
  t.strictSame(wrong, [], 'no altered record is served, and no write is lost')
  const tally: Record<string, number> = {}
  for (const { kind, outcome } of results) tally[`${kind}: ${outcome}`] = (tally[`${kind}: ${outcome}`] ?? 0) + 1
  t.comment(JSON.stringify(tally))
  t.ok(results.filter(({ outcome }) => outcome === 'refused').length > count / 3, 'the corruptions reach pages in use')
  t.end()
})

t.test('an intact store passes verification after each commit of a mixed workload', async t => {
  const { store, file } = await scene(t)
  const descriptor = openSync(file, 'r')
  t.teardown(() => closeSync(descriptor))
  let state = 1
  const random = (below: number) => (state = (state * 48_271) % 2_147_483_647) % below
  const rounds = isDeep ? 3000 : 100
  for (let round = 0; round < rounds; round += 1) {
    const lease = random(10) === 0 ? await store.lease(3_600_000) : undefined
    const keys = new Set(
      Array.from({ length: 1 + random(200) }, () => `${random(8)}/${'é\0'.repeat(random(9) === 0 ? 500 : 0)}${random(900)}`),
    )
    const ops = [...keys].map((key): Op => {
      const value = Buffer.alloc(random(50) === 0 ? random(60_000) : random(300), round)
      return random(4) === 0 ? { op: 'delete', key } : { op: 'put', key, value, ...(lease && { lease: lease.id }) }
    })
    await Promise.all([
      store.txn({ ops }),
      random(12) === 0 && store.txn({ ops: [{ op: 'delete-prefix', prefix: ['', '1', '2'][random(3)]! }] }),
    ])
    if (random(2) === 0) await lease?.revoke()
    await runInSlices(verifyStoreFile(descriptor, { withValues: true }))
  }
  t.equal(store.problem, undefined, `no damage is found in ${rounds} rounds`)
})

const losses: Record<string, [damage: (dir: string) => void, finding: RegExp]> = {
  'an emptied file': [dir => truncateSync(join(dir, 'store', 'data.mdb')), /data.mdb is empty/],
  'a deleted file': [dir => rmSync(join(dir, 'store', 'data.mdb')), /data.mdb is missing/],
  'a deleted store directory': [dir => rmSync(join(dir, 'store'), { recursive: true }), /data.mdb is missing/],
  'an emptied file without a count of commits, as of earlier releases': [
    dir => (truncateSync(join(dir, 'store', 'data.mdb')), rmSync(join(dir, 'store-commits'))),
    /data.mdb is empty/,
  ],
}
for (const [name, [damage, message]] of Object.entries(losses)) {
  t.test(`${name} does not become a new store`, async t => {
    const { dir, store, open } = await scene(t)
    await store.close()
    damage(dir)
    await t.rejects(open(), { code: 'unavailable', message }, 'the start is refused')
    await t.rejects(open(), { code: 'unavailable', message }, 'and so is the next one')
  })
}

t.test('an earlier copy of the file is refused until the operator accepts the loss', async t => {
  const { dir, store, open, file } = await scene(t)
  const earlier = readFileSync(file)
  await put(store, 'later')
  await store.close()
  writeFileSync(file, earlier)
  await t.rejects(open(), { message: /is an earlier state, with 2 of 3 commits \(to accept the loss .* remove \S+store-commits\)/ })
  rmSync(join(dir, 'store-commits'))
  t.strictSame(await keysOf(await open()), ['rule'], 'the advised step works')
})

t.test('a damaged count of commits does not keep an intact store closed', async t => {
  const { dir, store, open } = await scene(t)
  await store.close()
  const path = join(dir, 'store-commits')
  writeFileSync(path, readFileSync(path, 'utf8').replace('0', '8'))
  t.strictSame(await keysOf(await open()), ['rule'])
})

t.test('writes are refused while the directory is moved away, reads continue, and writes resume when it is back', async t => {
  const { dir, store } = await scene(t)
  renameSync(dir, `${dir}-moved`)
  t.match(store.problem, /data.mdb was deleted or moved .* isthmus snapshot save FILE$/, 'an idle store reports it')
  await t.rejects(put(store, 'lost'), { code: 'unavailable', message: /deleted or moved/ })
  t.strictSame(await keysOf(store), ['rule'], 'a backup can still read the data')
  renameSync(`${dir}-moved`, dir)
  await put(store, 'kept')
  t.strictSame([store.problem, await keysOf(store)], [undefined, ['kept', 'rule']], 'the store has recovered')
})

t.test('a write is not acknowledged if its file is deleted during the commit', async t => {
  const { store, file } = await scene(t)
  const write = put(store, 'lost')
  rmSync(file)
  await t.rejects(write, { code: 'unavailable', message: /deleted or moved/ })
})

t.test('writes are refused after the file was replaced by a copy', async t => {
  const { store, file } = await scene(t)
  cpSync(file, `${file}.copy`)
  renameSync(`${file}.copy`, file)
  await t.rejects(put(store, 'lost'), { code: 'unavailable', message: /data.mdb was replaced/ })
})

const overwrites: Record<string, [damage: (file: string, earlier: Buffer) => void, finding: RegExp]> = {
  emptied: [file => truncateSync(file), /data.mdb was emptied/],
  truncated: [file => truncateSync(file, 3 * 4096), /data.mdb is truncated/],
  altered: [alterRule, /the record "rule" does not match its checksum/],
  'overwritten by an earlier copy': [(file, earlier) => writeFileSync(file, earlier), /overwritten with other data/],
}
for (const [name, [damage, message]] of Object.entries(overwrites)) {
  t.test(`an open store whose file is ${name} refuses reads and writes until it is repaired`, async t => {
    const { store, file } = await scene(t)
    const earlier = readFileSync(file)
    await put(store, 'later')
    const intact = readFileSync(file)
    // Dates of files are coarse: the damage must not fall into the same tick as the last commit.
    const laterDate = (seconds: number) => utimesSync(file, new Date(), new Date(Date.now() + seconds * 1000))
    damage(file, earlier)
    laterDate(1)
    await t.rejects(put(store, 'lost'), { code: 'unavailable', message }, 'a write fails')
    await t.rejects(store.get('rule'), { message }, 'a read fails')
    await t.rejects(store.list(''), { message }, 'a list fails')
    t.match(store.problem, message, 'the problem is reported')
    writeFileSync(file, intact)
    laterDate(2)
    await put(store, 'kept')
    t.strictSame(await keysOf(store), ['kept', 'later', 'rule'], 'the repaired store has all acknowledged writes')
  })
}

t.test('a store whose lock file is emptied reports it, and can be opened again', async t => {
  const dir = temporaryDirectory('damage')
  const script = `
    import { truncateSync } from 'node:fs'
    import { openEmbeddedStore } from ${JSON.stringify(new URL('../../../../src/agent/state/store/embedded.js', import.meta.url).href)}
    import { silentLogger } from ${JSON.stringify(new URL('../../../../src/lib/log.js', import.meta.url).href)}
    const store = await openEmbeddedStore({ dir: process.argv[1], logger: silentLogger() })
    await store.txn({ ops: [{ op: 'put', key: 'kept', value: Buffer.alloc(1) }] })
    await new Promise(resolve => setTimeout(resolve, 100))
    truncateSync(process.argv[1] + '/store/lock.mdb')
    await store.get('kept').catch(error => console.log(error.message))
    await store.close()`
  const run = spawnSync(process.execPath, ['--input-type=module', '-e', script, dir], { encoding: 'utf8' })
  t.match(run.stdout, /lock.mdb was truncated while the agent runs; restart the agent/)
  const store = await openEmbeddedStore({ dir, logger })
  t.strictSame(await keysOf(store), ['kept'], 'the advised step works')
  await store.close()
})

t.test('the periodic verification finds damage that leaves the date of the file as it is', async t => {
  const { store, file } = await scene(t, { scrubEveryMs: 20 })
  utimesSync(file, 1000, 1000)
  t.equal(store.problem, undefined, 'another date alone is no damage')
  alterRule(file)
  utimesSync(file, 1000, 1000)
  t.equal(statSync(file).mtimeMs, 1_000_000, 'the damage is silent')
  await until('the damage is found', async () => store.problem !== undefined)
  await t.rejects(put(store, 'lost'), { message: /the record "rule" does not match its checksum/ })
})

t.test('the periodic verification reports nothing beside a stream of writes', async t => {
  const { store } = await scene(t, { scrubEveryMs: 1 })
  for (let i = 0; i < 200; i += 1) await put(store, `key-${i % 50}`, 'x'.repeat(i * 100))
  t.equal(store.problem, undefined)
})

for (const [name, text] of Object.entries({
  deleted: undefined,
  emptied: '',
  'replaced by another one': `isthmus-key-1:${'A'.repeat(43)}\n`,
})) {
  t.test(`a cluster key that is ${name} is written again before a secret is acknowledged`, async t => {
    const dir = temporaryDirectory('damage')
    const store = await openClusterStore({ dir, logger })
    if (text === undefined) rmSync(join(dir, 'cluster-key'))
    else writeFileSync(join(dir, 'cluster-key'), text)
    await put(store, 'ca-key/1', '"secret"')
    await store.close()
    const again = await openClusterStore({ dir, logger })
    t.equal(Buffer.from((await again.get('ca-key/1'))!.value).toString(), '"secret"')
    await again.close()
  })
}
