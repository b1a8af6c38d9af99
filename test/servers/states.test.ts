// States of etcd that operators meet: full, compacted while a server was away, slow, and gone. Servers say what is wrong, give no wrong answer, and go on without a
// restart.
import { spawnSync } from 'node:child_process'
import t, { type Test } from 'tap'
import { skipWithoutEtcd } from '../support/etcd.ts'
import { loudly } from '../support/go-program.ts'
import { call, until, type Answer } from '../support/processes.ts'
import { temporaryDirectory } from '../support/temporary-directory.ts'
import { allReady, ask, startIsthmus, stopCluster, type Cluster, type IsthmusOptions } from './clusters.ts'
import { loopbackHost, type HostedProcess } from './hosts.ts'

t.setTimeout(900_000)
const skip = skipWithoutEtcd
const slowWrites = process.env['ISTHMUS_DEEP'] === '1' ? 30 : 6

async function start(t: Pick<Test, 'teardown'>, options: Omit<IsthmusOptions, 'hosts' | 'directory'> = {}): Promise<Cluster> {
  const directory = temporaryDirectory('states')
  const cluster = await startIsthmus({ hosts: [31, 32, 33].map(last => loopbackHost(last)), directory, ...options })
  t.teardown(() => stopCluster(cluster))
  return cluster
}

let shared: Promise<Cluster> | undefined

/** Returns the cluster for the cases that need no special etcd. Each case must leave all its processes running. */
async function sharedCluster(): Promise<Cluster> {
  const cluster = await (shared ??= start(t))
  await allReady(cluster)
  return cluster
}

const put = (cluster: Cluster, server: HostedProcess, key: string, body: string) =>
  ask(cluster, server, `/v1/kv/${key}`, { method: 'PUT', body })

/** The value of a key at a server; undefined if there is none. */
async function read(cluster: Cluster, server: HostedProcess, key: string, query = ''): Promise<string | undefined> {
  const { status, text } = await ask(cluster, server, `/v1/kv/${key}?raw${query}`)
  if (status !== 200 && status !== 404) throw new Error(`${server.name}: ${status} ${text}`)
  return status === 200 ? text : undefined
}

/** Calls a member of etcd itself. */
async function askEtcd({ etcdPort }: Cluster, { host }: HostedProcess, path: string, body: object): Promise<Answer> {
  const answer = await call(etcdPort, `/v3/${path}`, { host: host.address, method: 'POST', body })
  if (answer.status !== 200) throw new Error(`etcd: ${path}: ${answer.status} ${answer.text}`)
  return answer
}

/** Drops all history up to now. */
async function compact(cluster: Cluster): Promise<void> {
  const [member] = cluster.etcd as [HostedProcess]
  const { header } = (await askEtcd(cluster, member, 'maintenance/status', {})).json as { header: { revision: string } }
  await askEtcd(cluster, member, 'kv/compaction', { revision: header.revision, physical: true })
}

t.test('a full etcd', { skip }, async t => {
  const cluster = await start(t, { etcdArgs: ['--quota-backend-bytes', String(16 * 2 ** 20)] })
  const [first, second, third] = cluster.servers as [HostedProcess, HostedProcess, HostedProcess]
  const valueOf = (i: number) => String(i).padEnd(200_000, '.')
  const written = new Map<string, string>()
  let refusal: Answer | undefined
  for (let i = 0; i < 300 && refusal === undefined; i += 1) {
    const key = `full/${i % 5}`
    const answer = await put(cluster, first, key, valueOf(i))
    if (answer.text.trim() === 'true') written.set(key, valueOf(i))
    else refusal = answer
  }
  t.equal(refusal?.status, 503)
  t.match(refusal?.text, /etcd is full: compact and defragment it, or raise its quota .*"etcdctl alarm disarm"/)
  const sameEverywhere = async () => {
    for (const server of cluster.servers) {
      for (const [key, value] of written) t.ok((await read(cluster, server, key)) === value, `${server.name} has ${key}`)
    }
  }
  await sameEverywhere()
  const health = async () => (await ask(cluster, first, '/v1/operator/autopilot/state')).json
  t.match(await health(), { Healthy: false, FailureTolerance: 0 })
  await compact(cluster)
  for (const member of cluster.etcd) await askEtcd(cluster, member, 'maintenance/defragment', {})
  const { alarms } = (await askEtcd(cluster, cluster.etcd[0]!, 'maintenance/alarm', { action: 'GET' })).json as { alarms: object[] }
  for (const alarm of alarms) await askEtcd(cluster, cluster.etcd[0]!, 'maintenance/alarm', { action: 'DEACTIVATE', ...alarm })
  for (const server of [second, third, first]) {
    await until('writes succeed again', async () => (await put(cluster, server, 'full/0', server.name)).text.trim() === 'true')
    written.set('full/0', server.name)
  }
  await sameEverywhere()
})

const strace = ['strace', '-D', '-f', '--seccomp-bpf', '-o', '/dev/null', '-e', 'trace=fdatasync,fsync', '-e']
const untraced = spawnSync(strace[0]!, [...strace.slice(1), 'inject=fsync:delay_enter=1', 'true']).status !== 0

t.test(
  'a slow disk',
  { skip: skip || loudly(untraced ? 'strace cannot slow etcd down: slow disks were not tried' : undefined) },
  async t => {
    const cluster = await start(t, {
      alter: program =>
        program.kind === 'etcd'
          ? {
              ...program,
              command: strace[0]!,
              args: [...strace.slice(1), 'inject=fdatasync,fsync:delay_enter=300000', program.command, ...program.args],
            }
          : program,
    })
    const times: number[] = []
    for (let i = 0; i < slowWrites; i += 1) {
      const [writer, reader] = [cluster.servers[i % 3]!, cluster.servers[(i + 1) % 3]!]
      const beganMs = performance.now()
      const answer = await put(cluster, writer, 'slow/disk', String(i))
      times.push(performance.now() - beganMs)
      t.equal(answer.text.trim(), 'true', answer.text)
      t.equal(await read(cluster, reader, 'slow/disk'), String(i))
    }
    t.ok(Math.min(...times) >= 300, 'the disk is slow')
    t.comment(`a write takes ${Math.round(times.toSorted((a, b) => a - b)[slowWrites / 2]!)} ms`)
  },
)

t.test('a server that slept while etcd dropped the history that it needs', { skip }, async t => {
  const cluster = await sharedCluster()
  const [first, , sleeper] = cluster.servers as [HostedProcess, HostedProcess, HostedProcess]
  await put(cluster, first, 'slow/changed', 'before')
  await put(cluster, first, 'slow/deleted', 'before')
  const { headers } = await ask(cluster, sleeper, '/v1/kv/slow/changed')
  const waiting = ask(cluster, sleeper, `/v1/kv/slow/changed?raw&wait=2m&index=${String(headers['x-consul-index'])}`, {
    timeoutMs: 120_000,
  })
  await new Promise(resolve => setTimeout(resolve, 500))
  sleeper.freeze()
  // More than the connection between etcd and the server holds, and then more revisions than etcd keeps for it.
  const large = 'x'.repeat(400_000)
  for (let i = 0; i < 50; i += 1) await put(cluster, first, `slow/large-${i % 3}`, `${i}${large}`)
  const writers = Array.from({ length: 4 }, async (_, writer) => {
    for (let i = 0; i < 400; i += 1) await put(cluster, first, 'slow/one-at-a-time', `${writer} ${i}`)
  })
  await Promise.all(writers)
  await put(cluster, first, 'slow/changed', 'after')
  await ask(cluster, first, '/v1/kv/slow/deleted', { method: 'DELETE' })
  await put(cluster, first, 'slow/new', 'after')
  await compact(cluster)
  sleeper.thaw()
  t.same(await Promise.all(['changed', 'deleted', 'new'].map(key => read(cluster, sleeper, `slow/${key}`))), ['after', undefined, 'after'])
  // The server may notice first that it has heard nothing for seconds.
  t.match((await waiting).text, /^after$|No cluster leader/)
  t.match(sleeper.log(), /etcd has compacted the history that this server still needed; everything was read again/)
  t.equal((await put(cluster, sleeper, 'slow/new', 'mine')).text.trim(), 'true')
  t.equal(await read(cluster, first, 'slow/new'), 'mine')
})

t.test('no etcd', { skip }, async t => {
  const cluster = await sharedCluster()
  const [first] = cluster.servers as [HostedProcess]
  await put(cluster, first, 'gone/key', 'before')
  for (const server of cluster.servers) t.equal(await read(cluster, server, 'gone/key'), 'before')
  await Promise.all(cluster.etcd.map(member => member.kill()))
  await Promise.all(
    cluster.servers.map(async server => {
      const [usual, stale, write] = await Promise.all([
        ask(cluster, server, '/v1/kv/gone/key?raw'),
        ask(cluster, server, '/v1/kv/gone/key?raw&stale'),
        put(cluster, server, 'gone/key', 'meanwhile'),
      ])
      t.equal(usual.status, 500)
      t.match(usual.text, /No cluster leader/)
      t.equal(stale.text, 'before')
      t.equal(write.status, 500)
    }),
  )
  for (const member of cluster.etcd) member.startAgain()
  for (const server of cluster.servers) {
    await until('writes succeed again', async () => (await put(cluster, server, 'gone/key', server.name)).text.trim() === 'true')
    t.equal(await read(cluster, first, 'gone/key'), server.name)
  }
})
