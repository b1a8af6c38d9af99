// `isthmus run` and `isthmus gateway` as processes: signals for the program, its last bytes, and a start without an agent.
import { once } from 'node:events'
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { lastWords, startSink } from '../support/byte-sink.ts'
import { freePorts } from '../support/free-ports.ts'
import { cliPath, ClusterProcess, start, until } from '../support/processes.ts'

const cluster = await ClusterProcess.start('dc1')
t.teardown(() => cluster.stop())
const file = join(cluster.directory, 'job.json')
const [port, gatewayPort] = (await freePorts(2)) as [number, number]
writeFileSync(file, JSON.stringify({ service: { name: 'job', connect: { sidecar_service: { port } } } }))
const isthmus = (agentPort: number, ...args: string[]) =>
  start(process.execPath, [cliPath, ...args], { ISTHMUS_HTTP_ADDR: `127.0.0.1:${agentPort}` })

t.test('SIGALRM and SIGCONT go to the program', async t => {
  const program = `for (const each of ['SIGALRM', 'SIGCONT']) process.on(each, () => console.log('got', each))
    setInterval(() => {}, 1000)
    console.log('listening')`
  const running = isthmus(cluster.ports.http, 'run', '--service', file, '--drain-time', '10ms', '--', process.execPath, '-e', program)
  t.teardown(() => running.stop())
  await until('the program runs', async () => running.log().includes('listening\n'))
  for (const signal of ['SIGALRM', 'SIGCONT'] as const) {
    running.child.kill(signal)
    t.ok(await until(`it has got ${signal}`, async () => running.log().includes(`got ${signal}`)))
  }
})

t.test('what the program writes before its exit arrives', async t => {
  const sizes = await startSink(cluster)
  const [local, own] = (await freePorts(2)) as [number, number]
  const sidecar_service = { port: own, proxy: { upstreams: [{ destination_name: 'sink', local_bind_port: local }] } }
  const writer = join(cluster.directory, 'writer.json')
  writeFileSync(writer, JSON.stringify({ service: { name: 'writer', connect: { sidecar_service } } }))
  const running = isthmus(
    cluster.ports.http,
    'run',
    '--service',
    writer,
    '--drain-time',
    '1m',
    '--',
    process.execPath,
    '-e',
    lastWords(local, 100_000),
  )
  await until('it is connected', async () => running.log().includes('connected\n'))
  running.child.kill('SIGTERM')
  t.same(await once(running.child, 'close'), [0, null])
  await until('the connection has ended', async () => sizes.length > 0)
  t.same(sizes, [10_000_000])
})

t.test('without an agent, the error names --cache-dir', async t => {
  const cases = [
    [['run', '--service', file, '--', 'true'], /Nothing answers at .*\nWith --cache-dir DIR, /],
    [
      ['gateway', '--address', `127.0.0.1:${gatewayPort}`, '--cache-dir', join(cluster.directory, 'cache')],
      /has no plan of this proxy yet/,
    ],
  ] as const
  for (const [args, advice] of cases) {
    const running = isthmus(1, ...args)
    t.same(await once(running.child, 'close'), [1, null])
    t.match(running.log(), advice)
  }
})
