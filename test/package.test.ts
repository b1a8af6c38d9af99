// The package as others get it: packed, put beside its own dependencies only, and compiled against with every check that TypeScript has.
import { execFile, spawn } from 'node:child_process'
import { once } from 'node:events'
import { chmodSync, cpSync, existsSync, mkdirSync, readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { dirname, join, resolve } from 'node:path'
import { promisify } from 'node:util'
import t from 'tap'
import { isDeep } from './support/deep.ts'
import { temporaryDirectory } from './support/temporary-directory.ts'
import { until } from './support/until.ts'

const root = resolve(import.meta.dirname, '../..')
/** Outside the checkout, whose packages would be found from within. */
const home = temporaryDirectory('package')
const run = async (cwd: string, program: string, ...args: string[]) =>
  (await promisify(execFile)(program, args, { cwd, maxBuffer: 16 * 1024 * 1024 })).stdout
/** Says what the compiler said. */
const tsc = (...args: string[]) =>
  run(home, process.execPath, join(root, 'node_modules/typescript/bin/tsc'), ...args).catch((error: { stdout: string }) => error.stdout)

interface Packed {
  filename: string
  files: { path: string }[]
}

const [packed] = JSON.parse(await run(root, 'npm', 'pack', '--json', '--ignore-scripts', '--pack-destination', home)) as [Packed]

/** What `npm install` puts beside it, without asking a registry: types that only its development needs are not there. */
async function install(): Promise<void> {
  const modules = join(home, 'node_modules')
  mkdirSync(join(modules, 'isthmus'), { recursive: true })
  await run(home, 'tar', '-xzf', packed.filename, '-C', join(modules, 'isthmus'), '--strip-components=1')
  const lock = JSON.parse(readFileSync(join(root, 'package-lock.json'), 'utf8')) as { packages: Record<string, { dev?: boolean }> }
  for (const [path, { dev }] of Object.entries(lock.packages)) {
    const isOwn = /^node_modules\/(?:@[^/]+\/)?[^/]+$/.test(path)
    if (isOwn && !dev && existsSync(join(root, path))) cpSync(join(root, path), join(home, path), { recursive: true })
  }
}

t.test('nothing is packed that only the development of isthmus needs', t => {
  const paths = packed.files.map(({ path }) => path)
  t.same(
    paths.filter(path => /(?:^|\/)(?:test|bench|cache)\/|\.test\.|tsbuildinfo|\.map$/.test(path)),
    [],
  )
  t.ok(paths.includes('dist/bin/isthmus.js') && paths.includes('dist/src/index.d.ts'))
  t.notOk(paths.includes('dist/src/lib/text/hcl.d.ts'), 'declarations that no entry point reaches are left out')
  t.end()
})

t.test('every link of the packed manual leads to a packed file', t => {
  const paths = packed.files.map(({ path }) => path)
  const isPacked = (target: string) => paths.some(path => path === target || path.startsWith(`${target}/`))
  const dead = paths
    .filter(path => path.endsWith('.md'))
    .flatMap(page =>
      Array.from(readFileSync(join(root, page), 'utf8').matchAll(/\]\((?![a-z]+:|#)([^)#\s]+)/g), ([, link]) => link!)
        .filter(link => !isPacked(join(dirname(page), link).replace(/\/$/, '')))
        .map(link => `${page}: ${link}`),
    )
  t.same(dead, [])
  t.end()
})

t.test('the package has the license text of each package that a source map names', async t => {
  const licenses = await run(home, 'tar', '-xzOf', packed.filename, 'package/dist/bin/THIRD-PARTY-LICENSES.txt')
  const maps = readdirSync('dist/bin', { recursive: true, encoding: 'utf8' }).filter(name => name.endsWith('.map'))
  // A package's own source map may name a hidden folder of its build, which is no package.
  const packageName = /(?<=node_modules\/)(?:@[^/]+\/)?\w[^/]*/g
  const names = new Set(maps.flatMap(name => readFileSync(join('dist/bin', name), 'utf8').match(packageName) ?? []))
  t.ok(names.has('node-forge'), 'the source maps name packages')
  const hasText = (name: string) => licenses.split(/^==== /m).some(section => section.startsWith(`${name}@`) && section.length > 500)
  t.same(
    [...names, 'preact', '@fontsource-variable/inter'].filter(name => !hasText(name)),
    [],
    'no text is missing',
  )
})

t.test('without the packages that build the program nothing is packed', async t => {
  const clone = temporaryDirectory('clone')
  mkdirSync(join(clone, 'scripts'))
  for (const path of ['package.json', 'README.md', 'scripts/prepare.js']) cpSync(join(root, path), join(clone, path))
  await t.rejects(run(clone, 'npm', 'pack'), /isthmus cannot be packed: .+ Run: npm ci/)
  t.same(
    readdirSync(clone).filter(path => path.endsWith('.tgz')),
    [],
  )
})

const program = `
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { MeshError, silentLogger, startAgent, startGateway, startSidecar } from 'isthmus'
import type {} from 'isthmus/mesh'
import type { AgentAddress, AgentSettings, GatewayProxyOptions, RunningGateway, RunningSidecar } from 'isthmus'

const listening = (handler: (path: string) => string) =>
  new Promise<{ port: number; close(): void }>(resolve => {
    const server = createServer((incoming, outgoing) => void outgoing.end(handler(incoming.url ?? '')))
    server.listen(0, '127.0.0.1', () => resolve({ port: (server.address() as AddressInfo).port, close: () => void server.close() }))
  })
async function freePort(): Promise<number> {
  const { port, close } = await listening(() => '')
  close()
  return port
}

const app = await listening(path => 'api answers ' + path)
const [upstream, apiPort, webPort] = [await freePort(), await freePort(), await freePort()]
const settings: AgentSettings = {
  node_name: 'alpha',
  ports: { http: 0, dns: -1, grpc: -1, grpc_tls: 0 },
  services: [
    { name: 'api', port: app.port, connect: { sidecar_service: { port: apiPort } } },
    {
      name: 'web',
      port: 9,
      connect: { sidecar_service: { port: webPort, proxy: { upstreams: [{ destination_name: 'api', local_bind_port: upstream }] } } },
    },
  ],
}
// @ts-expect-error -- a key that is misspelt
const misspelt: AgentSettings = { nodename: 'alpha' }
const logger = silentLogger()
const agent = await startAgent({ dev: true, env: {}, settings }, { logger })
if (!(await (await fetch(agent.httpUrl)).text()).includes('<title>isthmus')) throw new Error('the web UI is missing')
const address: AgentAddress = { url: agent.httpUrl }
const sidecars: RunningSidecar[] = await Promise.all(
  ['api', 'web'].map(name => startSidecar({ agent: address, proxyId: name + '-sidecar-proxy', logger })),
)
await Promise.all(sidecars.map(each => each.ready()))
const answer = await fetch('http://127.0.0.1:' + upstream + '/hello')
console.log(answer.status, await answer.text())
const gateway: (options: GatewayProxyOptions) => Promise<RunningGateway> = startGateway
const problem: unknown = await gateway({ agent: { url: 'nowhere' }, proxyId: 'gateway', logger }).catch((error: unknown) => error)
if (!(problem instanceof MeshError) || problem.code !== 'bad-request' || !misspelt) throw problem
await Promise.all(sidecars.map(each => each.close()))
await agent.close()
app.close()
`

t.test('a strict program compiles against the package and runs; its first call after ready() succeeds', async t => {
  await install()
  t.match(await run(home, process.execPath, 'node_modules/isthmus/dist/bin/isthmus.js', 'version'), /^isthmus v\d/)
  const compilerOptions = { strict: true, skipLibCheck: false, target: 'es2022', types: ['node'], outDir: 'out' }
  writeFileSync(join(home, 'package.json'), '{ "name": "embedder", "private": true, "type": "module" }')
  writeFileSync(join(home, 'tsconfig.json'), JSON.stringify({ compilerOptions, files: ['program.ts'] }))
  writeFileSync(join(home, 'program.ts'), program)
  if (isDeep) t.equal(await tsc('--module', 'esnext', '--moduleResolution', 'bundler', '--noEmit'), '', 'as bundlers resolve it')
  t.equal(await tsc('--module', 'nodenext'), '', 'as Node resolves it')
  t.equal(await run(home, process.execPath, 'out/program.js'), '200 api answers /hello\n')
})

t.test(
  'the installed program runs an agent without a HOME, as another user if root installed it; its second start has a code cache',
  async t => {
    const uid = process.getuid!() === 0 ? 65_534 : undefined
    const temporary = join(home, 'tmp')
    mkdirSync(temporary)
    chmodSync(home, 0o755)
    chmodSync(temporary, 0o1777)
    const settings = 'node_name = "alpha", bind_addr = "127.0.0.1", ports { https = 0, dns = -1, grpc = -1, grpc_tls = 0 }'
    const args = ['node_modules/isthmus/dist/bin/isthmus.js', 'agent', '--hcl', settings, '--data-dir', join(temporary, 'data')]
    for (const start of ['first start', 'second start']) {
      const agent = spawn(process.execPath, args, { cwd: home, uid, gid: uid, env: { TMPDIR: temporary } })
      const ended = once(agent, 'exit')
      t.teardown(() => agent.kill('SIGKILL'))
      let said = ''
      for (const stream of [agent.stdout, agent.stderr]) stream.on('data', (chunk: Buffer) => (said += chunk.toString()))
      await until('the agent runs', async () => said.includes('agent is running') || agent.exitCode !== null)
      agent.kill()
      t.same(await ended, [0, null], start, { said })
      const caches = uid ? join(temporary, `isthmus-code-cache-${uid}`) : join(home, 'node_modules/isthmus/dist/bin/program/cache')
      t.match(readdirSync(caches).sort(), [/^agent-/])
    }
  },
)
