/** Snapshots: a saved state is restored completely, in the same cluster and in another, and a damaged archive changes nothing. */
import { execFileSync } from 'node:child_process'
import { createHash } from 'node:crypto'
import { cpSync, existsSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { gunzipSync, gzipSync } from 'node:zlib'
import t from 'tap'
import { buffer } from 'node:stream/consumers'
import * as archives from '../../../../src/agent/state/backup/archive.ts'
import type { Backup } from '../../../../src/agent/state/backup/backup.ts'
import { Imports } from '../../../../src/agent/state/catalog/imports/imports.ts'
import { addToKeyFile, readKeyFile } from '../../../../src/agent/state/store/cluster-key.ts'
import { Seal } from '../../../../src/agent/state/store/seal.ts'
import { MeshError } from '../../../../src/lib/errors.ts'
import { createLogger } from '../../../../src/lib/log.ts'
import { managementAuthorizer } from '../../../../src/mesh/acl/authorizer.ts'
import { agentParts, type TestAgent } from '../../../support/scenes/agent-parts.ts'
import * as fc from '../../../support/fast-check.ts'
import { needsProgram } from '../../../support/needs.ts'
import { temporaryDirectory } from '../../../support/temporary-directory.ts'
import { eventually } from '../../../support/until.ts'

const pack = ({ meta, state }: { meta: Buffer; state: Buffer }, atMs: number) =>
  buffer(archives.pack({ meta, state: [state], stateBytes: state.length }, atMs))

async function unpack(archive: Buffer): Promise<{ meta: Buffer; state: Buffer }> {
  const state: Buffer[] = []
  const meta = await archives.unpack([archive], chunk => state.push(Buffer.from(chunk)))
  return { meta, state: Buffer.concat(state) }
}

/** As a user who can read the key of this agent. */
const withKeyOf = (agent: TestAgent, archive: Buffer) => ({
  keyProof: new Seal(readKeyFile(agent.parts.backup.key.file)!).prove(createHash('sha256').update(archive).digest()),
  isManagement: false,
})

const save = async (backup: Backup) => buffer((await backup.save()).archive)

t.test('an import that changes during a restore is corrected when the peer sends it again', async t => {
  const agent = await agentParts()
  t.teardown(() => agent.close())
  const { store, parts } = agent
  const { backup, catalog, tables } = parts
  await catalog.register({ node: 'far', address: '10.0.0.1', service: { service: 'api' } })
  const [instance] = tables.instances('api').value
  const imports = new Imports({ store, tables, virtualIps: undefined as never })
  let nowMs = 0
  const receive = (port: number) => imports.replace('east', 'api', [{ ...instance!, service: { ...instance!.service, port } }], ++nowMs)
  await receive(1)
  const archive = await save(backup)
  for (const port of [2, 1]) await receive(port)
  const list = store.list.bind(store)
  store.list = (prefix, ...rest) => list(prefix, ...rest).finally(() => prefix === '' && receive(2))
  await backup.restore([archive])
  store.list = list
  t.equal(tables.instances('api', 'east').value[0]!.service.port, 2, 'the update has overtaken the restore')
  await receive(1)
  t.equal(tables.instances('api', 'east').value[0]!.service.port, 1, "the peer's next update applies")
})

t.test('a snapshot puts everything back as it was, and leaves what the agent was asked to run', async t => {
  const agent = await agentParts()
  t.teardown(() => agent.close())
  const { kv, backup, catalog, localAgent, tables, configEntries, ca } = agent.parts
  await kv.put('kept', Buffer.from('1'))
  await kv.put('changed', Buffer.from('before'))
  await catalog.register({ node: 'outside', address: '10.0.0.1', service: { service: 'ext' } })
  await localAgent.registerService({ name: 'mine' })
  const archive = await save(backup)
  const index = tables.kv('kept').index
  await kv.put('changed', Buffer.from('after'))
  await kv.put('new', Buffer.from('x'))
  await catalog.deregister({ node: 'outside' })
  await localAgent.registerService({ name: 'later' })
  const root = ca.roots().value.activeRootId
  await backup.restore([archive])
  t.match(tables.kv('changed').value, { value: Buffer.from('before').toString('base64') })
  t.equal(tables.kv('new').value, undefined)
  t.ok(tables.kv('changed').index > index, 'indexes never fall')
  t.equal(tables.instances('ext').value.length, 1)
  t.same([...localAgent.services().keys()].sort(), ['later', 'mine'])
  t.equal(tables.instances('later').value.length, 1, 'what was registered since is in the catalog again')
  t.equal(ca.roots().value.activeRootId, root)
  t.equal((await ca.issueLeaf('mine')).uri.includes(ca.trustDomain), true)
  const running = backup.restore([archive])
  await t.rejects(backup.restore([archive]), { code: 'conflict' }, 'a second restore is refused meanwhile')
  await running
  void configEntries
})

t.test('each start after a restore that was cut short logs an error, until a restore ends', async t => {
  const dir = t.testdir()
  const errors: string[] = []
  const logger = createLogger({ level: 'error', stream: { write: (line: string) => void errors.push(line) } })
  let agent = await agentParts({ dir, logger })
  t.teardown(() => agent.close())
  const errorsOfNextStart = async () => {
    await agent.close()
    errors.length = 0
    agent = await agentParts({ dir, logger })
    return errors.map(line => (JSON.parse(line) as { msg: string }).msg).join()
  }
  await agent.parts.kv.put('k', Buffer.from('saved'))
  const archive = await save(agent.parts.backup)
  await agent.parts.kv.put('k', Buffer.from('later'))
  await t.rejects(agent.parts.backup.restore([archive.subarray(0, 100)]))
  t.equal(await errorsOfNextStart(), '', 'an archive that was refused has changed nothing')

  const txn = agent.store.txn.bind(agent.store)
  agent.store.txn = each => (each.ops.some(op => 'key' in op && op.key === 'kv/k') ? Promise.reject(new Error('crash')) : txn(each))
  await t.rejects(agent.parts.backup.restore([archive]), /crash/)
  const unfinished = /^a restore of a backup has not finished.*isthmus snapshot restore FILE$/
  t.match(await errorsOfNextStart(), unfinished)
  t.match(await errorsOfNextStart(), unfinished)
  t.match(await agent.parts.traffic.summary(managementAuthorizer, { names: [], limit: 9 }), /restore-partial.*has not finished/)
  t.notMatch((await unpack(await save(agent.parts.backup))).state.toString(), 'cluster/restore')
  await agent.parts.backup.restore([archive])
  t.equal(await errorsOfNextStart(), '')
})

t.test('the next start completes a restore that a crash interrupted', async t => {
  const root = t.testdir()
  const [dir, crashed] = [join(root, 'data'), join(root, 'crashed')]
  const agent = await agentParts({ dir })
  t.teardown(() => agent.close())
  const names = Array.from({ length: 300 }, (_, i) => `k${1000 + i}`)
  const writeAll = (text: string) => Promise.all(names.map(name => agent.parts.kv.put(name, Buffer.from(text))))
  await writeAll('saved')
  const archive = await save(agent.parts.backup)
  await writeAll('later')
  const txn = agent.store.txn.bind(agent.store)
  agent.store.txn = each => {
    // A copy of the directory between two batches is what a crash leaves.
    if (each.ops.some(op => 'key' in op && op.key === 'kv/k1200'))
      cpSync(dir, crashed, { recursive: true, filter: path => !/isthmus\.l[^/]*$/.test(path) })
    return txn(each)
  }
  await agent.parts.backup.restore([archive])
  t.notOk(existsSync(join(dir, 'restore-pending')), 'a restore that ends leaves no archive')
  t.notMatch(readFileSync(join(crashed, 'restore-pending'), 'utf8'), archive.toString('base64').slice(0, 20), 'the archive is sealed')

  const next = await agentParts({ dir: crashed })
  t.teardown(() => next.close())
  const values = next.parts.tables.kvList('k').value.map(({ value }) => Buffer.from(value!, 'base64').toString())
  t.strictSame(values, Array(300).fill('saved'), 'all keys are those of the backup')
  t.equal((await next.parts.backup.status()).unfinishedRestore, undefined, 'the restore has finished')
  t.notOk(existsSync(join(crashed, 'restore-pending')), 'the archive is deleted')
})

t.test('another cluster becomes the one that was saved, CA included', async t => {
  const [lost, found] = [await agentParts(), await agentParts()]
  t.teardown(() => Promise.all([lost.close(), found.close()]))
  await lost.parts.kv.put('a', Buffer.from('1'))
  const archive = await save(lost.parts.backup)
  t.not(found.parts.ca.trustDomain, lost.parts.ca.trustDomain)
  addToKeyFile(found.parts.backup.key.file, readKeyFile(lost.parts.backup.key.file)!)
  t.same(await found.parts.backup.restore([archive], withKeyOf(found, archive)), [])
  await eventually(() => found.parts.ca.trustDomain === lost.parts.ca.trustDomain)
  t.equal(found.parts.ca.trustDomain, lost.parts.ca.trustDomain)
  t.same(
    found.parts.ca.roots().value.roots.map(root => root.rootCert),
    lost.parts.ca.roots().value.roots.map(root => root.rootCert),
  )
  t.ok(await found.parts.ca.issueLeaf('web'), 'it can sign')
  t.match(found.parts.tables.kv('a').value, { value: 'MQ==' })
  t.same(await found.parts.backup.restore([await save(found.parts.backup)]), [], 'and can be saved itself')
})

t.test('meta.json says version 2, which Consul refuses without harm', async t => {
  const agent = await agentParts()
  t.teardown(() => agent.close())
  const { meta } = await unpack(await save(agent.parts.backup))
  t.match(JSON.parse(meta.toString()), { Version: 2, Term: 2, Peers: null })
})

t.test('an archive is one that tar reads, with the sums that its CLI checks', async t => {
  const directory = temporaryDirectory('archive')
  const archive = await pack({ meta: Buffer.from('{"Version":1}'), state: Buffer.alloc(1000, 'x') }, 0)
  writeFileSync(join(directory, 'a.tgz'), archive)
  execFileSync('tar', ['xzf', 'a.tgz'], { cwd: directory })
  await t.test('sha256sum accepts the sums', { skip: needsProgram('sha256sum') }, async t => {
    t.match(execFileSync('sha256sum', ['-c', 'SHA256SUMS'], { cwd: directory, encoding: 'utf8' }), 'meta.json: OK\nstate.bin: OK\n')
  })
  const { meta, state } = await unpack(archive)
  t.same(meta.toString(), '{"Version":1}', 'the metadata is unpacked unchanged')
  t.same(state.length, 1000, 'the state is unpacked in full')
})

t.test('whatever is changed in an archive is refused, and nothing is touched', async t => {
  const agent = await agentParts()
  t.teardown(() => agent.close())
  const { kv, backup, tables } = agent.parts
  await kv.put('a', Buffer.from('1'))
  const archive = await save(backup)
  const tar = gunzipSync(archive)
  const { revision } = tables
  const refused = async (given: Buffer) => {
    try {
      await backup.restore([given])
      return false
    } catch (error) {
      return error instanceof MeshError && error.code === 'invalid' && tables.revision === revision
    }
  }
  for (const given of [
    Buffer.alloc(0),
    Buffer.from('zzz'),
    gzipSync('zzz'),
    archive.subarray(0, archive.length / 2),
    gzipSync(tar.subarray(0, 1000)),
  ]) {
    t.ok(await refused(given))
  }
  const contents = fc.integer({ min: 0, max: tar.length - 1 })
  await fc.assert(
    fc.asyncProperty(contents, fc.integer({ min: 1, max: 255 }), async (at, by) => {
      const changed = Buffer.from(tar)
      changed[at] = changed[at]! ^ by
      // Padding, dates and owners of the tar do not matter. For any other change, restoring must fail or give the saved state.
      const same = await unpack(gzipSync(changed)).then(
        ({ state }) => state.equals(Buffer.from(tar.subarray(tar.indexOf('{"format"'), tar.indexOf('{"format"') + state.length))),
        error => error instanceof MeshError,
      )
      return same
    }),
    { numRuns: process.env['ISTHMUS_DEEP'] === '1' ? 5000 : 200 },
  )
  const state = Buffer.from('{"format":"isthmus-state","version":1}\n{"key":"kv/x","value":7}\n')
  t.ok(await refused(await pack({ meta: Buffer.from('{}'), state }, 0)))
  t.ok(await refused(await pack({ meta: Buffer.from('{}'), state: Buffer.from('raft\0state') }, 0)), "a snapshot of Consul's")
})

t.test('an archive with sound sums and an entry that the tables cannot take is refused, and nothing is touched', async t => {
  const agent = await agentParts()
  t.teardown(() => agent.close())
  const { kv, backup, tables } = agent.parts
  await kv.put('a', Buffer.from('1'))
  const { revision } = tables
  const entry = (key: string, value: string) => JSON.stringify({ key, value: Buffer.from(value).toString('base64') })
  const lines = [
    'null',
    '[]',
    '',
    entry('node/x', 'no JSON'),
    entry('kv/x', 'null'),
    entry('service/x', '{}'),
    entry('service/n/x', 'null'),
    entry('node/%', '{}'),
    entry(`kv/${'a'.repeat(3000)}`, '{}'),
    entry('kv/x', `{"value":"${'a'.repeat(1024 * 1024)}"}`),
    `{"key":"kv/x","value":"${'a'.repeat(4 * 1024 * 1024)}"}`,
  ]
  const states = [...lines.map(line => `{"format":"isthmus-state","version":1}\n${line}\n`), '', 'null\n', '{}\n']
  for (const state of states) {
    const archive = await pack({ meta: Buffer.from('{}'), state: Buffer.from(state) }, 0)
    await t.rejects(backup.restore([archive]), { code: 'invalid' }, state.slice(0, 100))
    t.equal(tables.revision, revision)
  }
})

t.test('an archive of nothing but line ends costs no more than its bytes', async t => {
  const agent = await agentParts()
  t.teardown(() => agent.close())
  // As an array of lines it would exceed V8's limit and end the process.
  const bytes = process.env['ISTHMUS_DEEP'] === '1' ? 150_000_000 : 5_000_000
  const lineEnds = Buffer.alloc(bytes, '\n')
  await t.rejects(agent.parts.backup.restore([await pack({ meta: lineEnds, state: lineEnds }, 0)]), { code: 'invalid' })
  const directory = t.testdir({ SHA256SUMS: lineEnds })
  const bomb = execFileSync('tar', ['cz', 'SHA256SUMS'], { cwd: directory })
  await t.rejects(unpack(bomb), { code: 'invalid', message: /SHA256SUMS is longer/ })
})

t.test('a server that takes over skips the virtual addresses that were assigned after the backup', async t => {
  const [lost, next] = [await agentParts(), await agentParts()]
  t.teardown(() => Promise.all([lost.close(), next.close()]))
  const assign = async ({ parts }: TestAgent, service: string) => {
    await parts.catalog.register({ node: 'outside', address: '127.0.0.1', service: { service, port: 1, connect: { native: true } } })
    return parts.tables.virtualIp(service).value
  }
  const saved = await assign(lost, 'web')
  const archive = await save(lost.parts.backup)
  const held = await assign(lost, 'api')
  addToKeyFile(next.parts.backup.key.file, readKeyFile(lost.parts.backup.key.file)!)
  await next.parts.backup.restore([archive], withKeyOf(next, archive))
  t.equal(await assign(next, 'web'), saved, 'a name of the backup keeps its address')
  t.not(await assign(next, 'sandbox'), held, 'a new name gets an address that no client holds')
})
