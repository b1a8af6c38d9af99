// Real agents whose data directory or file system fails: they report the cause, `isthmus check` fails meanwhile, and the advised step works.
import { execFileSync, spawnSync } from 'node:child_process'
import { copyFileSync, mkdirSync, readFileSync, rmSync, truncateSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { isthmus } from '../cli/harness.ts'
import { freePorts } from '../support/free-ports.ts'
import { call, cliPath, ClusterProcess, start, until } from '../support/processes.ts'
import { temporaryDirectory } from '../support/temporary-directory.ts'

const check = (port: number) => isthmus(['check'], { env: { ISTHMUS_HTTP_ADDR: `127.0.0.1:${port}` } })

async function checkFails(t: Test, port: number, cause: RegExp): Promise<void> {
  await until(`check reports ${cause}`, async () => cause.test((await check(port)).stdout))
  t.equal((await check(port)).code, 1, 'check fails')
}

/** A server with the key `kept`. */
async function server(t: Test, config: Record<string, unknown> = {}) {
  const cluster = await ClusterProcess.startInsecure('dc1', config)
  t.teardown(() => cluster.stop())
  await cluster.api('PUT', '/v1/kv/kept', 1)
  return {
    cluster,
    data: join(cluster.directory, 'data'),
    backup: join(cluster.directory, 'backup.tgz'),
    write: (key: string) => cluster.api('PUT', `/v1/kv/${key}`, 1, true),
    keys: async () => (await cluster.api('GET', '/v1/kv/?keys')).json,
    runAgent: (...args: string[]) => cluster.cli('agent', '--config-file', join(cluster.directory, 'agent.json'), ...args),
  }
}

t.test('a server whose store is emptied reports it, and a backup repairs it', async t => {
  const { cluster, data, backup, write, keys, runAgent } = await server(t)
  const roots = async () => (await cluster.api('GET', '/v1/connect/ca/roots?pem=true')).text
  const before = await roots()
  await cluster.cli('snapshot', 'save', backup)
  truncateSync(join(data, 'store', 'data.mdb'))
  await checkFails(t, cluster.ports.http, /failed .* is damaged: data.mdb was emptied/)
  t.match(await write('lost'), { status: 503, text: /--restore-snapshot FILE/ }, 'writes are refused')
  t.strictSame(await keys(), ['kept'], 'reads continue')
  await cluster.agent.stop()
  t.equal(cluster.agent.child.signalCode, null, 'no signal ends the server')
  t.match(await runAgent(), { code: 1, stderr: /is damaged: data.mdb is empty/ }, 'it does not start')
  t.match(await runAgent('--restore-snapshot', backup), { code: 0, stdout: /The damaged store was moved to \S+store-damaged-/ })
  await cluster.restartAgent()
  t.strictSame(await keys(), ['kept'], 'it has its keys again')
  t.equal(await roots(), before, 'and its CA')
})

t.test('the data of a store that was deleted under a server can be saved and restored', async t => {
  const { cluster, data, backup, write, keys, runAgent } = await server(t)
  for (const name of ['store', 'cluster-key']) rmSync(join(data, name), { recursive: true })
  await checkFails(t, cluster.ports.http, /failed .* data.mdb was deleted or moved/)
  t.match(await write('lost'), { status: 503, text: /isthmus snapshot save FILE/ }, 'writes are refused')
  await until('the key is written again', async () => /cluster key was missing/.test(cluster.agent.log()))
  t.match(await cluster.cli('snapshot', 'save', backup), { code: 0, stdout: /contains the cluster key/ })
  await cluster.agent.stop()
  t.match(await runAgent(), { code: 1, stderr: /data.mdb is missing/ }, 'it starts no empty cluster')
  t.match(await runAgent('--restore-snapshot', backup), { code: 0 })
  await cluster.restartAgent()
  t.strictSame(await keys(), ['kept'])
})

t.test('a client agent reports its damaged files, and returns after the advised step', async t => {
  const { cluster } = await server(t)
  const [http] = (await freePorts(1)) as [number]
  const path = (name: string) => join(cluster.directory, name)
  writeFileSync(path('token'), (await cluster.cli('join-token', 'create')).stdout)
  const config = { node_name: 'host', bind_addr: '127.0.0.1', data_dir: path('host'), ports: { http, dns: -1 } }
  writeFileSync(path('host.json'), JSON.stringify(config))
  const args = ['agent', '--config-file', path('host.json'), '--join', `@${path('token')}`]
  const startWith = async (service: string) => {
    const agent = start(process.execPath, [cliPath, ...args])
    t.teardown(() => agent.stop('SIGKILL'))
    await until('it has joined', async () => (await call(http, '/v1/catalog/nodes')).status === 200)
    await call(http, '/v1/agent/service/register', { method: 'PUT', body: { Name: service } })
    await until(`the server knows ${service}`, async () => (await cluster.api('GET', '/v1/catalog/services')).text.includes(service))
    return agent
  }
  await (await startWith('first')).stop('SIGKILL')
  const agent = await startWith('second')
  truncateSync(path('host/node/store/data.mdb'))
  await checkFails(t, http, /failed .* is damaged: data.mdb was emptied/)
  await agent.stop('SIGKILL')
  t.match(await cluster.cli(...args), { code: 1, stderr: `remove ${path('host/node')}, start it` }, 'it names the step for a client')
  rmSync(path('host/node'), { recursive: true })
  await (await startWith('third')).stop('SIGKILL')

  const identity = path('host/client/identity.json')
  writeFileSync(identity, readFileSync(identity, 'utf8').replace('"generation": 0', '"generation": 8'))
  t.match(await cluster.cli(...args), { code: 1, stderr: /identity.json is damaged/ }, 'an altered identity is refused')
})

/** A file system of its own; undefined if none can be mounted here. */
function ext4(): { dir: string; abort(): void; mountAgain(): void; unmount(): void } | undefined {
  const root = temporaryDirectory('disk')
  const [image, dir] = [join(root, 'image'), join(root, 'mount')]
  const run = (command: string, ...args: string[]) => spawnSync(command, args).status === 0
  const unmount = () => void run('umount', '--lazy', dir)
  mkdirSync(dir)
  if (!(run('mkfs.ext4', '-q', '-m', '0', image, '24M') && run('mount', '-o', 'loop', image, dir))) return undefined
  const mountAgain = () => {
    unmount()
    // A copy, because the mount namespace of another test may keep the failed file system alive.
    copyFileSync(image, `${image}-copy`)
    execFileSync('mount', ['-o', 'loop', `${image}-copy`, dir])
  }
  return { dir, abort: () => void execFileSync('mount', ['-o', 'remount,abort', image, dir]), mountAgain, unmount }
}

const disk = ext4()
t.teardown(() => disk?.unmount())

t.test(
  'a full and then failing file system is reported, and loses no acknowledged write',
  { skip: !disk && 'needs root and a loop device' },
  async t => {
    const { cluster, write, keys, runAgent } = await server(t, { data_dir: join(disk!.dir, 'data') })
    const filler = join(disk!.dir, 'filler')
    t.throws(() => writeFileSync(filler, Buffer.alloc(32 * 1024 * 1024)), { code: 'ENOSPC' })
    await checkFails(t, cluster.ports.http, /failed .* its disk is full: free some space/)
    rmSync(filler)
    t.equal((await write('later')).status, 200, 'writes resume')

    // The kernel does this after an I/O error in the journal.
    disk!.abort()
    await checkFails(t, cluster.ports.http, /failed .* cannot write: .*(?:read-only file system|i\/o error|input\/output error)/i)
    for (const key of ['lost', 'lost-too']) t.match(await write(key), { status: 503, text: /check its disk/ }, 'writes are refused')
    t.strictSame(await keys(), ['kept', 'later'], 'reads continue')
    await cluster.killAgent()
    t.match(await runAgent(), { code: 1, stderr: /read-only file system|i\/o error/ }, 'a start names the cause')
    disk!.mountAgain()
    await cluster.restartAgent()
    t.strictSame(await keys(), ['kept', 'later'], 'the remounted disk has all acknowledged writes')
  },
)
