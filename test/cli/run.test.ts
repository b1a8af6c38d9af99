// `isthmus run` and `isthmus gateway` as processes: signals for the program, its last bytes, and a start without an agent.
import { fork } from 'node:child_process'
import { once } from 'node:events'
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as delay } from 'node:timers/promises'
import t from 'tap'
import { lastWords, startSink } from '../support/network/byte-sink.ts'
import { freePorts } from '../support/free-ports.ts'
import { cliPath, ClusterProcess, start, until } from '../support/processes.ts'

const cluster = await ClusterProcess.startInsecure('dc1')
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

t.test('a signal goes to the program, which decides what its workers get', async t => {
  const program = `const worker = require('node:child_process').spawn('sleep', ['60']).on('spawn', () => console.log('listening'))
    for (const each of ['SIGHUP', 'SIGUSR2']) process.on(each, () => console.log('got', each))
    process.on('SIGTERM', () => setTimeout(() => worker.kill('SIGKILL'), 200))
    worker.on('exit', (_, signal) => console.log('the worker ended by', signal))`
  const running = isthmus(cluster.ports.http, 'run', '--service', file, '--drain-time', '10ms', '--', process.execPath, '-e', program)
  t.teardown(() => running.stop())
  await until('the program runs', async () => running.log().includes('listening\n'))
  for (const signal of ['SIGHUP', 'SIGUSR2'] as const) {
    running.child.kill(signal)
    await until(`it has got ${signal}`, async () => running.log().includes(`got ${signal}`))
  }
  running.child.kill('SIGTERM')
  t.same(await once(running.child, 'close'), [0, null])
  t.match(running.log(), /the worker ended by SIGKILL/)
})

t.test('a proxy with workers runs under a supervisor like pm2', async t => {
  // It has a channel to its parent, is loaded by the parent's script, and must not close the channel.
  const loader = join(cluster.directory, 'loader.cjs')
  writeFileSync(loader, `process.send('loaded'); process.on('disconnect', () => process.exit(7)); require(${JSON.stringify(cliPath)})`)
  const env = { ...process.env, ISTHMUS_HTTP_ADDR: `127.0.0.1:${cluster.ports.http}` }
  const child = fork(loader, ['sidecar', '--service', file, '--workers', '2', '--drain-time', '10ms'], {
    env,
    execArgv: [],
    stdio: 'ignore',
  })
  t.teardown(() => child.kill('SIGKILL'))
  const messages: unknown[] = []
  child.on('message', message => messages.push(message))
  await until('it is ready', async () => messages.length > 1)
  t.same(messages, ['loaded', 'ready'])
  child.kill('SIGTERM')
  t.same(await once(child, 'exit'), [0, null])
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

t.test('on a node of its own, a sidecar keeps the port of its cached plan', async t => {
  const address = '127.0.7.26'
  const begin = async (name: string) => {
    const own = join(cluster.directory, `${name}.json`)
    writeFileSync(own, JSON.stringify({ service: { name } }))
    const flags = ['--service', own, '--address', address, '--cache-dir', join(cluster.directory, name), '--drain-time', '10ms']
    const running = isthmus(cluster.ports.http, 'run', ...flags, '--', 'sleep', '60')
    t.teardown(() => running.stop())
    await until('it serves', async () => running.log().includes('is ready, registered'))
    const [found] = (await cluster.api('GET', `/v1/catalog/connect/${name}`)).json as { ServicePort: number }[]
    return { running, port: found!.ServicePort }
  }
  const [first, second] = [await begin('first'), await begin('second')]
  await Promise.all([first.running.stop(), second.running.stop()])
  t.equal((await begin('second')).port, second.port)
})

t.test('checks that a crashed version has left are replaced; `services register` keeps and names them', async t => {
  const checks = async () => Object.keys((await cluster.api('GET', '/v1/agent/checks')).json as object)
  await cluster.api('PUT', '/v1/agent/service/register', { Name: 'job', Check: { CheckID: 'ready', Name: 'ready', TTL: '1m' } })
  t.match((await cluster.cli('services', 'register', file)).stderr, /its earlier check "ready" remains/)
  t.ok((await checks()).includes('ready'))
  const running = isthmus(cluster.ports.http, 'run', '--service', file, '--drain-time', '10ms', '--', 'sleep', '60')
  t.teardown(() => running.stop())
  await until('it serves', async () => running.log().includes('is ready, registered'))
  t.notOk((await checks()).includes('ready'))
})

t.test('it waits for a server that is away', async t => {
  const running = isthmus(1, 'run', '--service', file, '--http-addr', 'http://127.0.0.1:1', '--address', '127.0.0.1', '--', 'true')
  t.teardown(() => running.stop('SIGKILL'))
  await until('it says so', async () => running.log().includes('the program starts when its sidecar is ready'))
  await delay(300)
  running.child.kill('SIGTERM')
  t.same(running.child.exitCode ?? (await once(running.child, 'close'))[0], 143)
})

t.test('without an agent, the error names --cache-dir', async t => {
  const cases = [
    [['run', '--service', file, '--', 'true'], /Nothing answers at .*\nWith --cache-dir DIR, /],
    [
      ['gateway', '--address', `127.0.0.1:${gatewayPort}`, '--cache-dir', join(cluster.directory, 'cache')],
      /has no plan of this proxy yet/,
    ],
  ] as const
  const fails = async ([args, advice]: (typeof cases)[number]) => {
    const running = isthmus(1, ...args)
    t.same(await once(running.child, 'close'), [1, null])
    t.match(running.log(), advice)
  }
  const beganMs = performance.now()
  await Promise.all(cases.map(fails))
  t.ok(performance.now() - beganMs >= 10_000, 'after the time that an agent needs to start')
})
