// On a full disk, a host of `isthmus up` starts again, still excludes other processes, and says that the disk is full.
import { spawnSync } from 'node:child_process'
import { appendFileSync, readdirSync, rmSync, writeFileSync } from 'node:fs'
import { basename, join } from 'node:path'
import { buffer } from 'node:stream/consumers'
import t, { type Test } from 'tap'
import { openEmbeddedStore } from '../../src/agent/state/store/embedded.ts'
import { reserveLimits } from '../../src/agent/state/store/reserve.ts'
import { silentLogger } from '../../src/lib/log.ts'
import { isthmus } from '../cli/harness.ts'
import { skipWithoutEtcd, startEtcd } from '../support/etcd.ts'
import { agentWithHttp } from '../support/scenes/agent-parts.ts'
import { freePorts } from '../support/free-ports.ts'
import { until } from '../support/processes.ts'
import { hostNamed, startApp, statusAt, stopHosts } from '../support/scenes/up-hosts.ts'
import { temporaryDirectory } from '../support/temporary-directory.ts'

const skip = (process.platform !== 'linux' || spawnSync('unshare', ['--mount', 'true']).status !== 0) && 'needs root, to mount a small disk'
t.setTimeout(400_000)

/** Mounts a small disk. Returns a function that uses up its blocks and inodes. */
function smallDisk(t: Test, dir: string): () => void {
  t.equal(spawnSync('mount', ['-t', 'tmpfs', '-o', 'size=16m,nr_inodes=200,mode=700', 'none', dir]).status, 0, 'the disk is mounted')
  t.teardown(() => void spawnSync('umount', ['--lazy', dir]))
  let files = 0
  const createFiles = () => {
    for (;;) writeFileSync(join(dir, `filler-${(files += 1)}`), '')
  }
  return () => {
    t.throws(() => appendFileSync(join(dir, 'filler'), Buffer.alloc(16 << 20)), { code: 'ENOSPC' }, 'no block is free')
    t.throws(createFiles, { code: 'ENOSPC' }, 'no inode is free')
  }
}

await t.test('a store keeps space for the writes of its next start', { skip }, async t => {
  const dir = temporaryDirectory('full')
  const fill = smallDisk(t, dir)
  const open = () => openEmbeddedStore({ dir, logger: silentLogger() })
  let store = await open()
  let keys = 0
  const write = () => store.txn({ ops: [{ op: 'put', key: String((keys += 1)), value: Buffer.alloc(50_000) }] })
  await write()
  fill()
  const { startMs } = reserveLimits
  reserveLimits.startMs = 0
  const flood = async () => {
    for (;;) await write()
  }
  await t.rejects(flood, { message: /its disk is full/ }, 'a running store refuses writes in the end')
  await store.close()
  fill()
  reserveLimits.startMs = startMs
  store = await open()
  await t.resolves(write(), 'a start can write')
  await t.rejects(open(), { code: 'conflict' }, 'the lock holds')
  await store.close()
})

await t.test('a host on a full disk', { skip }, async t => {
  const [publicPort, port] = (await freePorts(2)) as [number, number]
  const [vendor, acme] = [hostNamed('vendor'), hostNamed('acme')]
  const home = vendor.env['HOME']!
  const fill = smallDisk(t, home)
  t.teardown(async () => {
    await stopHosts()
    for (const name of readdirSync('/dev/shm')) if (name.endsWith(basename(home))) rmSync(join('/dev/shm', name), { recursive: true })
  })
  const api = await startApp('api')
  await Promise.all([vendor.up('--public', `127.0.0.1:${publicPort}`), acme.up()])
  await acme.must('accept -', await vendor.must('invite acme'))
  await vendor.must(`share api ${api.flags} --with acme`)
  await acme.must(`import api@vendor --listen ${port}`)
  const passing = () => until('a call passes', async () => (await statusAt(port)) === 200)
  await passing()

  fill()
  await vendor.stop()
  fill()
  t.match((await vendor.up()).log(), 'vendor is up', 'it starts after a stop')
  await passing()
  t.match((await vendor.run('status')).stdout, 'its disk is full', 'status says so')
  t.match(await vendor.run('down'), { code: 0 }, 'down finds it without its pid files and its socket')
})

await t.test('a restore that the disk has no space for changes nothing', { skip }, async t => {
  const dir = temporaryDirectory('disk')
  smallDisk(t, dir)
  const [agent, other] = [await agentWithHttp({ dir }), await agentWithHttp()]
  t.teardown(() => Promise.all([agent.close(), other.close()]))
  for (let at = 0; at < 4; at += 1) await other.parts.kv.put(`large/${at}`, Buffer.alloc(300_000))
  const archive = await buffer((await other.parts.backup.save()).archive)
  writeFileSync(join(dir, 'filler'), Buffer.alloc(12 << 20))
  const { revision } = agent.store
  await t.rejects(agent.parts.backup.restore([archive]), { message: /too full, and nothing was changed; free \d+ MiB/ })
  t.equal(agent.store.revision, revision, 'nothing was written')
  rmSync(join(dir, 'filler'))
  await agent.parts.backup.restore([archive])
  t.ok(agent.parts.tables.kv('large/3').value, 'the repetition works once there is space')
})

await t.test('the full disk of a server on etcd is a problem', { skip: skip || skipWithoutEtcd }, async t => {
  const dir = temporaryDirectory('disk')
  const fill = smallDisk(t, dir)
  const etcd = await startEtcd()
  t.teardown(() => etcd.close())
  const config = { encrypt: Buffer.alloc(32, 1).toString('base64'), store: { etcd: { endpoints: etcd.endpoints } } }
  const agent = await agentWithHttp({ dir, config })
  t.teardown(() => agent.close())
  const check = () => isthmus(['check'], { env: { ISTHMUS_HTTP_ADDR: agent.url } })
  t.notMatch((await check()).stdout, 'is full', 'not while there is space')
  fill()
  await t.resolves(
    until('check fails', async () => /The disk of server alpha is full/.test((await check()).stdout)),
    'check names the server',
  )
})
