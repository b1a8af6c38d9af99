// The start and the end of an app with the mesh in its process.
import { readFileSync } from 'node:fs'
import { createRequire } from 'node:module'
import { join } from 'node:path'
import t from 'tap'
import { onlyDeep } from '../support/deep.ts'
import { lastWords, startSink } from '../support/network/byte-sink.ts'
import { freePorts } from '../support/free-ports.ts'
import { call, ClusterProcess, until } from '../support/processes.ts'
import { Load } from '../support/scenes/proxy-scene.ts'
import { registerWeb } from '../support/scenes/two-clusters.ts'
import { Apps, passing, says, withMesh, type App } from './scene.ts'

// Sidecars listen on the address of their node, which is not that of the API.
const cluster = await ClusterProcess.startInsecure('dc1', { bind_addr: '127.0.0.2' })
const apps = new Apps(cluster)
t.teardown(() => apps.stop().then(() => cluster.stop()))

const [upstream, nobody, ...appPorts] = (await freePorts(16)) as [number, number, ...number[]]
const defaults = { Kind: 'proxy-defaults', Name: 'global', Config: { protocol: 'http' } }
await cluster.api('PUT', '/v1/config', defaults)
await registerWeb(cluster, [{ DestinationName: 'api', LocalBindPort: upstream }])
await cluster.proxy('web', 'sidecar', '--for', 'web')
const [jobUpstream] = (await freePorts(1)) as [number]
const job = { Name: 'job', Connect: { SidecarService: { Proxy: { Upstreams: [{ DestinationName: 'api', LocalBindPort: jobUpstream }] } } } }
await cluster.api('PUT', '/v1/agent/service/register', job)

const registered = async () => Object.keys((await cluster.api('GET', '/v1/agent/services')).json as object)

/** An instance of api whose requests take 50 ms. */
async function startApi(id: string, more = '', { isFile = true, env = {} } = {}): Promise<App> {
  const port = appPorts.pop()!
  if (!isFile) await cluster.api('PUT', '/v1/agent/service/register', { ID: id, Name: 'api', Port: port, Connect: { SidecarService: {} } })
  const service = isFile ? apps.write(`${id}.hcl`, `service { name = "api", id = "${id}", port = ${port} }`) : id
  const text = `import { createServer } from 'node:http'
    const server = createServer((_request, response) => setTimeout(() => response.end('${id}'), 50)).listen(${port}, '127.0.0.1')
    ${more}`
  return apps.run(text, { service, env })
}

const stays = await startApi('stays')
await passing(cluster, 'api')

/** Node runs `--require` before `--import`. */
const preload = (name: string, text: string) => ({ NODE_OPTIONS: `--require ./${apps.write(name, text)}` })
/** Comes with tap. It ends the process only if it has the last listener. */
const signalExit = createRequire(import.meta.url).resolve('signal-exit')

const endings = [
  { id: 'no-handler', more: '', ended: 'SIGTERM' },
  { id: 'exits-at-once', more: `process.on('SIGTERM', () => process.exit(7))`, ended: 7, isFile: false },
  { id: 'closes-its-server', more: `process.once('SIGTERM', () => server.close(() => console.log('closed')))`, ended: 0 },
  { id: 'own-node', more: '', ended: 'SIGTERM', env: { ISTHMUS_NODE: 'container' } },
  // As when a launcher passes on what the whole group has got.
  {
    id: 'twice',
    more: `process.on('SIGUSR2', () => ['SIGTERM', 'SIGINT'].forEach(each => process.kill(process.pid, each)))`,
    signal: 'SIGUSR2' as const,
    ended: /^SIG(?:INT|TERM)$/,
  },
  { id: 'earlier-handler', more: '', ended: 8, env: preload('exits.cjs', `process.once('SIGTERM', () => process.exit(8))`) },
  { id: 'signal-exit', more: '', ended: 'SIGTERM', env: preload('last.cjs', `require(${JSON.stringify(signalExit)}).onExit(() => {})`) },
]
const basicEndings = new Set(['no-handler', 'exits-at-once', 'closes-its-server'])
for (const { id, more, ended, signal = 'SIGTERM', ...options } of endings) {
  const skip = !basicEndings.has(id) && onlyDeep
  t.test(`an app that gets SIGTERM loses no request: ${id}`, { skip }, async t => {
    const app = await startApi(id, more, options)
    await passing(cluster, 'api', 2)
    // A POST is never repeated, so each one that the end cuts would show.
    const answers: string[] = []
    const over = new AbortController()
    const callers = Array.from({ length: 8 }, async () => {
      while (!over.signal.aborted) answers.push((await call(upstream, '/', { method: 'POST', body: 'x' })).text)
    })
    await until('both answer', async () => answers.includes(id))
    app.child.kill(signal)
    if (ended instanceof RegExp) t.match(await app.ended(), ended)
    else t.equal(await app.ended(), ended)
    over.abort()
    await Promise.all(callers)
    t.same(new Set(answers), new Set(['stays', id]))
    t.equal((await registered()).includes(id), options.isFile === false, 'only what it has registered is deregistered')
    if (options.isFile === false) await cluster.api('PUT', `/v1/agent/service/deregister/${id}`)
    await passing(cluster, 'api')
  })
}

t.test('an app whose callers cannot be told to leave says that it cuts them', async t => {
  const [port, local] = (await freePorts(2)) as [number, number]
  await cluster.api('PUT', '/v1/config', { Kind: 'service-defaults', Name: 'plain', Protocol: 'tcp' })
  const calls = `connect { sidecar_service { proxy { upstreams { destination_name = "plain", local_bind_port = ${local} } } } }`
  const text = `import net from 'node:net'
    net.createServer(socket => socket.on('error', () => {}).write('hi')).listen(${port}, '127.0.0.1')
    const dial = () => net.connect(${local}).on('data', () => console.log('connected')).on('error', () => {}).on('close', () => setTimeout(dial, 100))
    dial()`
  const service = apps.write('plain.hcl', `service {\nname = "plain"\nport = ${port}\n${calls}\n}`)
  const app = await apps.run(text, { service, env: { ISTHMUS_DRAIN_TIME: '300ms' } })
  await says(app, /connected/)
  await app.stop('SIGTERM')
  t.match(app.log(), /closing open connections: .* set Protocol in its service-defaults/)
})

t.test('what an app writes between SIGTERM and its exit arrives', async t => {
  const sizes = await startSink(cluster)
  for (const lines of [100, 30_000]) {
    const [local] = (await freePorts(1)) as [number]
    const calls = `connect { sidecar_service { proxy { upstreams { destination_name = "sink", local_bind_port = ${local} } } } }`
    const app = await apps.run(lastWords(local, lines), { service: apps.write('writer.hcl', `service {\nname = "writer"\n${calls}\n}`) })
    await says(app, /connected/)
    app.child.kill('SIGTERM')
    t.equal(await app.ended(), 0)
    await until('the connection has ended', async () => sizes.length > 0)
    t.same(sizes.splice(0), [100 * lines])
  }
})

t.test('a response that outlasts the drain time arrives if the app waits for it', async t => {
  const late = `server.removeAllListeners('request').on('request', (_request, response) => {
      console.log('asked')
      process.on('SIGTERM', () => {
        server.close(() => process.exit(0))
        response.setHeader('connection', 'close').end('late')
      })
    })`
  const app = await startApi('late', late, { env: { ISTHMUS_DRAIN_TIME: '300ms' } })
  await passing(cluster, 'api', 2)
  const answer = until('late answers', async () => {
    const { text } = await call(upstream, '/', { method: 'POST', body: 'x' })
    return text !== 'stays' && text
  })
  await says(app, /asked/)
  app.child.kill('SIGTERM')
  t.same(await answer, 'late', 'the late response arrives')
  t.same(await app.ended(), 0, 'the app exits with 0')
})

t.test('a second signal does not wait for callers', async t => {
  const hangs = `server.removeAllListeners('request').on('request', () => console.log('asked'))`
  const app = await startApi('hangs', hangs, { env: { ISTHMUS_DRAIN_TIME: '1h' } })
  await passing(cluster, 'api', 2)
  const load = new Load(() => upstream, 4)
  await says(app, /asked/)
  app.child.kill('SIGINT')
  await until('it is deregistered', async () => !(await registered()).includes('hangs'))
  t.equal(app.child.signalCode, null)
  const repeated = setInterval(() => app.child.kill('SIGINT'), 100)
  t.equal(await app.ended(), 'SIGINT')
  clearInterval(repeated)
  await load.stop()
})

t.test('a job ends by itself with its exit code, and has written its access log', async t => {
  const [prometheus] = (await freePorts(1)) as [number]
  const path = join(cluster.directory, 'access.log')
  const Config = { protocol: 'http', envoy_prometheus_bind_addr: `127.0.0.1:${prometheus}`, envoy_statsd_url: `udp://127.0.0.1:${nobody}` }
  await cluster.api('PUT', '/v1/config', {
    ...defaults,
    AccessLogs: { Enabled: true, Type: 'file', Path: path, TextFormat: '%RESPONSE_CODE%\n' },
  })
  await cluster.api('PUT', '/v1/agent/service/register', {
    ...job,
    Connect: { SidecarService: { Proxy: { ...job.Connect.SidecarService.Proxy, Config } } },
  })
  const app = await apps.run(
    `process.on('beforeExit', () => console.log('beforeExit'))
    console.log(await (await fetch('http://api.virtual.consul')).text())
    process.exitCode = 3`,
    { service: 'job', env: { ISTHMUS_ACCESS_LOG_DIRS: cluster.directory } },
  )
  t.same(await app.ended(), 3, 'the job keeps its exit code')
  t.same(app.log(), 'stays\nbeforeExit\n', 'the call is answered, and beforeExit is emitted once')
  t.same(readFileSync(path, 'utf8'), '200\n', 'the access log has the call')
  await cluster.api('PUT', '/v1/config', defaults)
  await cluster.api('PUT', '/v1/agent/service/register', job)
})

t.test('with NODE_OPTIONS, npm leaves the mesh to the app, and the workers of a cluster share that of their primary', async t => {
  apps.write('package.json', JSON.stringify({ scripts: { start: 'node primary.mjs' } }))
  apps.write(
    'primary.mjs',
    `import cluster from 'node:cluster'
    const url = cluster.isPrimary ? 'http://api.virtual.consul' : 'http://127.0.0.1:${jobUpstream}'
    console.log(await (await fetch(url)).text())
    if (cluster.isPrimary) cluster.fork()
    else cluster.worker.disconnect()`,
  )
  const app = await apps.start('start', { service: 'job', node: 'npm', flags: ['--silent'], env: { NODE_OPTIONS: withMesh.join(' ') } })
  t.same(await app.ended(), 0, 'the app exits with 0')
  t.same(app.log(), 'stays\nstays\n', 'the calls of the primary and of the worker are answered')
})

t.test('workers call as their own app, also if another one has the port of the upstream, and after it has ended', async t => {
  const [port] = (await freePorts(1)) as [number]
  const file = (name: string, to: string) =>
    apps.write(
      `${name}.hcl`,
      `service { name = "${name}", connect { sidecar_service { proxy { upstreams { destination_name = "${to}", local_bind_port = ${port} } } } } }`,
    )
  const first = await apps.run(`console.log('runs'); setInterval(() => {}, 1000)`, { service: file('first', 'nothing') })
  await says(first, /runs/)
  const text = `import cluster from 'node:cluster'
    const ask = url => fetch(url, { headers: { connection: 'close' } }).then(answer => answer.text(), error => error.cause.code)
    const askBoth = async () => console.log(await ask('http://api.virtual.consul'), await ask('http://127.0.0.1:${port}'))
    if (cluster.isPrimary) cluster.fork().on('exit', () => process.off('SIGHUP', tell))
    else await askBoth()
    const tell = () => cluster.workers[1].send('again')
    if (cluster.isPrimary) process.on('SIGHUP', tell)
    else process.once('message', () => askBoth().then(() => cluster.worker.disconnect()))`
  const second = await apps.run(text, { service: file('second', 'api') })
  t.equal(await says(second, /^\w+ /), 'stays stays')
  await first.stop('SIGTERM')
  second.child.kill('SIGHUP')
  t.same(await second.ended(), 0, 'the second app exits with 0')
  t.same(second.lines(), ['stays stays', 'stays stays'], 'its calls are answered before and after the first app has ended')
})

t.test('what cannot work is refused before the app runs', async t => {
  apps.write('two.hcl', 'services { name = "a" }\nservices { name = "b" }')
  const worker = `import cluster from 'node:cluster'
    if (cluster.isPrimary) cluster.setupPrimary({ execArgv: ${JSON.stringify(withMesh)} })
    if (cluster.isPrimary) cluster.fork().on('exit', code => (process.exitCode = code))
    else console.log('ran')`
  const cases: [env: Record<string, string>, message: RegExp, flags?: string[], text?: string][] = [
    [{ ISTHMUS_SERVICE: '' }, /^isthmus: ISTHMUS_SERVICE is not set: set it to/],
    [{ ISTHMUS_WAIT: 'soon' }, /^isthmus: ISTHMUS_WAIT is "soon": write a duration/],
    [{ ISTHMUS_ADMIN: '0.0.0.0:19000' }, /^isthmus: ISTHMUS_ADMIN is "0.0.0.0:19000": write a loopback address/],
    [{ ISTHMUS_SERVICE: 'missing.hcl' }, /^isthmus: .*missing.hcl/],
    [{ ISTHMUS_SERVICE: 'two.hcl' }, /^isthmus: two.hcl defines 2 services/],
    [{ ISTHMUS_SERVICE: 'stays.hcl' }, /^isthmus: stays-sidecar-proxy runs already/],
    [
      { ISTHMUS_SERVICE: 'unknown', ISTHMUS_REQUIRED: 'true', ISTHMUS_WAIT: '2s' },
      /isthmus: unknown has no mesh after 2 s, .* is not registered/,
    ],
    [{}, /isthmus\/register cannot be required: run node with --import/, ['--require', 'isthmus/register']],
    [{}, /^isthmus: this is a worker of node:cluster, and its primary runs no mesh/, [], worker],
  ]
  for (const [env, message, flags, text = `console.log('ran')`] of cases) {
    const app = await apps.run(text, { service: 'job', env, ...(flags && { flags }) })
    t.same(await app.ended(), 1, 'the process exits with 1')
    t.same(app.lines(), [], 'the app does not run')
    t.match(app.log(), message)
  }
  t.ok((await registered()).includes('stays'), 'the app that runs keeps its registration')
})

t.test('an app that listens with TLS is told so', async t => {
  const port = appPorts.pop()!
  const service = apps.write('secure.hcl', `service { name = "secure", port = ${port} }`)
  const app = await apps.run(`import { createServer } from 'node:https'\ncreateServer().listen(${port}, '127.0.0.1')`, { service })
  await t.resolves(until('it is logged', async () => /the app listens with TLS, and the mesh sends it plain http/.test(app.log())))
  await app.stop('SIGTERM')
})

t.test('an app starts while the agent is away: from its cache, or without the mesh until the agent is back', async t => {
  const calls = `const ask = () => fetch('http://api.virtual.consul').then(answer => answer.text(), error => error.cause.message)
    // On a busy machine, the app can start before its first attempt to reach the agent has failed.
    while (/not connected yet/.test(await ask())) await new Promise(resolve => setTimeout(resolve, 50))
    console.log(await ask())
    while ((await ask()) !== 'stays') await new Promise(resolve => setTimeout(resolve, 50))
    console.log('reached')`
  const cached = { service: 'job', env: { ISTHMUS_CACHE_DIR: join(cluster.directory, 'cache') } }
  await apps.output(calls, cached)
  await cluster.killAgent()
  t.same(await apps.output(calls, cached), ['stays', 'reached'])
  const text = `service { name = "late", connect { sidecar_service { proxy { upstreams { destination_name = "api", local_bind_port = ${appPorts.pop()} } } } } }`
  const inWorker = `import cluster from 'node:cluster'
    if (cluster.isPrimary) cluster.fork()
    else { ${calls}; cluster.worker.disconnect() }`
  const forking = apps.write('forking.hcl', text.replace('late', 'forking').replace(/port = \d+/, `port = ${appPorts.pop()}`))
  const primary = await apps.run(inWorker, { service: forking, env: { ISTHMUS_WAIT: '100ms' } })
  const late = await Promise.all(
    ['job', apps.write('late.hcl', text)].map(service => apps.run(calls, { service, env: { ISTHMUS_WAIT: '100ms' } })),
  )
  for (const app of late) {
    t.match(await says(app, /./), /^api.virtual.consul: the mesh has no plan from the agent yet \(.*ECONNREFUSED/)
    t.match(app.log(), /the app starts without the mesh/)
  }
  t.match(await says(primary, /^api/), /^api.virtual.consul: .* the agent is unavailable .*ECONNREFUSED/)
  await cluster.restartAgent()
  for (const app of [...late, primary]) {
    t.same(await app.ended(), 0, 'the app exits with 0')
    t.same(app.lines().at(-1), 'reached', 'the app reaches its upstream once the agent is back')
  }
  t.equal(stays.child.exitCode, null)
})
