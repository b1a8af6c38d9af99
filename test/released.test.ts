// What earlier releases stored and offered still works: each folder of test/golden/released holds one release's data, flags, routes and a
// program. A new release is one more folder; nothing here names one.
import { execFile } from 'node:child_process'
import { cpSync, existsSync, mkdirSync, readdirSync, readFileSync, renameSync, statSync, symlinkSync, writeFileSync } from 'node:fs'
import { join, resolve } from 'node:path'
import { promisify } from 'node:util'
import { Command } from 'commander'
import t, { type Test } from 'tap'
import { type Agent, startAgent } from '../src/agent/agent.ts'
import { openApi } from '../src/agent/apis/http/openapi.ts'
import { routes } from '../src/agent/apis/http/routes.ts'
import { commands } from '../src/cli/commands.ts'
import type { CliContext } from '../src/cli/context.ts'
import { type Clock, systemClock } from '../src/lib/clock.ts'
import { silentLogger } from '../src/lib/log.ts'
import { against } from './cli/harness.ts'
import { onlyDeep } from './support/deep.ts'
import { skipWithoutEtcd, startEtcd } from './support/etcd.ts'
import { freePorts } from './support/free-ports.ts'
import { missingFrom } from './support/missing-from.ts'
import { temporaryDirectory } from './support/temporary-directory.ts'
import { until } from './support/until.ts'

/** A restore that omits nothing says only which access it brings back. */
const restoredWhole = /^Restored snapshot\n(?:(?:[\w ]+ of the backup|Open again|Not confirmed|Partition \S+): .*\n)*$/

const run = promisify(execFile)
const golden = 'test/golden/released'
const releases = readdirSync(golden, { withFileTypes: true }).filter(each => each.isDirectory())

function readJson(...path: string[]): Record<string, unknown> {
  return JSON.parse(readFileSync(join(...path), 'utf8')) as Record<string, unknown>
}

/** The files of a release that end so, by what comes before. */
function named(folder: string, end: string): string[] {
  return readdirSync(folder)
    .filter(file => file.endsWith(end))
    .map(file => file.slice(0, -end.length))
}

/** An agent with the settings of the recording, on ports of its own. */
async function agentOf(t: Test, folder: string, cluster: string, dataDir: string, more = {}, clock = systemClock): Promise<Agent> {
  const flags = { data_dir: dataDir, ports: { http: 0, dns: -1, grpc: -1, grpc_tls: 0 }, ...more }
  const files = [join(folder, `${cluster}-agent.json`)]
  const agent = await startAgent({ files, flags, env: {} }, { logger: silentLogger(), clock })
  t.teardown(() => agent.close())
  return agent
}

/** A clock that starts when the file was last written. */
function clockOf(path: string): Clock {
  const ageMs = Date.now() - statSync(path).mtimeMs
  return { ...systemClock, nowMs: () => Math.round(Date.now() - ageMs) }
}

/** What the answers of a recording said and the agent does not say any more. */
async function forgottenBy(agent: Agent, answers: Record<string, unknown>): Promise<string[]> {
  const forgotten = await Promise.all(
    Object.entries(answers).map(async ([path, before]) => {
      const reply = await fetch(agent.httpUrl + path)
      return reply.ok ? missingFrom(await reply.json(), before, path) : [`${path}: ${reply.status} ${await reply.text()}`]
    }),
  )
  // The advice to renew a share is not stored, and depends on the days that are left.
  return forgotten.flat().filter(each => !/^\/v1\/isthmus\/shares\/\d+\/(Renewal|Command\/6): was /.test(each))
}

/** Releases often have the same program, which needs to be compiled only once. */
for (const { name: release } of releases) {
  const folder = join(golden, release)

  for (const cluster of named(folder, '-data.tgz')) {
    t.test(`a data_dir of ${release} opens whole: ${cluster}`, async t => {
      const directory = temporaryDirectory('released')
      await run('tar', ['-xzf', join(folder, `${cluster}-data.tgz`), '-C', directory])
      const agent = await agentOf(t, folder, cluster, join(directory, 'data'))
      t.same(await forgottenBy(agent, readJson(folder, `${cluster}-api.json`)), [])
    })
  }

  // The data have the current format before they move, so one release is enough for CI.
  const skipMove = skipWithoutEtcd || (release !== releases.at(-1)!.name && onlyDeep)
  t.test(`the data of ${release} move to etcd and back, and no index falls`, { skip: skipMove }, async t => {
    const etcd = await startEtcd()
    t.teardown(() => etcd.close())
    for (const cluster of named(folder, '-data.tgz')) {
      const directory = temporaryDirectory('released')
      const [data, archive] = [join(directory, 'data'), join(directory, 'moved.tgz')]
      await run('tar', ['-xzf', join(folder, `${cluster}-data.tgz`), '-C', directory])
      const answers = readJson(folder, `${cluster}-api.json`)
      // The node has a new id.
      const { '/v1/catalog/nodes': _nodes, ...moved } = answers
      const indexes = async ({ httpUrl }: Agent) =>
        Promise.all(Object.keys(answers).map(async path => Number((await fetch(httpUrl + path)).headers.get('x-consul-index'))))
      const encrypt = Buffer.alloc(32, 1).toString('base64')
      const inEtcd = { encrypt, store: { etcd: { endpoints: etcd.endpoints } } }
      const { acl } = readJson(folder, `${cluster}-agent.json`) as { acl?: { tokens: { initial_management: string } } }
      const token = acl ? ['--token', acl.tokens.initial_management] : []
      let agent = await agentOf(t, folder, cluster, data)
      let before = await indexes(agent)
      for (const [settings, obsolete] of [
        [inEtcd, 'store'],
        [{}, 'server-id'],
      ] as const) {
        t.match(await against(agent.httpUrl)(['snapshot', 'save', ...token, archive]), { code: 0, stderr: '' })
        await agent.close()
        renameSync(join(data, obsolete), join(directory, obsolete))
        agent = await agentOf(t, folder, cluster, data, { secure: false, ...settings })
        const stdout = acl ? /^Restored snapshot\nACL tokens and policies were replaced/ : restoredWhole
        t.match(await against(agent.httpUrl)(['snapshot', 'restore', ...token, archive]), {
          code: 0,
          stdout,
          stderr: /^The replaced state was saved.*\n$/,
        })
        t.same(await forgottenBy(agent, moved), [], `${cluster}, without ${obsolete}`)
        const after = await indexes(agent)
        t.ok(
          after.every((index, i) => index >= before[i]!),
          `${cluster}: ${before.join(' ')} became ${after.join(' ')}`,
        )
        before = after
      }
      await agent.close()
    }
  })

  const hosts = join(folder, 'cluster')
  if (existsSync(hosts)) {
    t.test(`an etcd store and a client agent's data_dir of ${release} open whole`, { skip: skipWithoutEtcd }, async t => {
      const directory = temporaryDirectory('released')
      await run('tar', ['-xzf', join(hosts, 'data.tgz'), '-C', directory])
      const [port] = (await freePorts(1)) as [number]
      const ports = { http: 0, dns: -1, grpc: -1 }
      const startClient = (clock: Clock) =>
        agentOf(t, hosts, 'client', join(directory, 'client'), { ports, retry_join: [`127.0.0.1:${port}`] }, clock)
      // Cached tokens expire after three days without a server, so the client first runs on the day of the recording.
      const offline = await startClient(clockOf(join(directory, 'client', 'client', 'tokens.json')))
      t.same(await forgottenBy(offline, readJson(hosts, 'client-api.json')), [], 'the client, before a server runs')
      await offline.close()
      const client = await startClient(systemClock)
      const etcd = await startEtcd({ flags: { 'data-dir': join(directory, 'etcd') } })
      t.teardown(() => etcd.close())
      const settings = { ports: { ...ports, grpc_tls: 0, server: port }, store: { etcd: { endpoints: etcd.endpoints } } }
      const server = await agentOf(t, hosts, 'server', join(directory, 'server'), settings)
      await until('the client has rejoined', async () => (await fetch(`${client.httpUrl}/v1/kv/lock`)).ok)
      t.same(await forgottenBy(server, readJson(hosts, 'server-api.json')), [], 'the server, and the client with its former node ID')
    })
  }

  for (const cluster of named(folder, '-snapshot.tgz')) {
    t.test(`snapshot restore takes an archive of ${release}: ${cluster}`, async t => {
      const agent = await agentOf(t, folder, cluster, join(temporaryDirectory('released'), 'data'), { secure: false })
      const restored = await against(agent.httpUrl)(['snapshot', 'restore', join(folder, `${cluster}-snapshot.tgz`)])
      t.match(restored, { code: 0, stdout: restoredWhole, stderr: /^The replaced state was saved.*\n$/ })
      const answers = Object.entries(readJson(folder, `${cluster}-api.json`))
      const ofCluster = answers.filter(([path]) => !path.startsWith('/v1/agent/') && path !== '/v1/catalog/nodes')
      t.same(await forgottenBy(agent, Object.fromEntries(ofCluster)), [], 'but for what belongs to the host that was saved')
    })
  }

  // Only the last release has its flags, routes and program recorded.
  if (!existsSync(join(folder, 'flags.json'))) continue

  t.test(`every flag of ${release} still exists`, async t => {
    const now = await flagsOfCommands()
    const before = readJson(folder, 'flags.json') as Record<string, string[]>
    const gone = Object.entries(before).flatMap(([command, flags]) =>
      flags.filter(flag => !now.get(command)?.has(flag)).map(flag => `isthmus ${command} ${flag}`),
    )
    t.same(gone, [])
  })

  t.test(`every route of ${release} still takes its parameters`, t => {
    const now = parametersOfRoutes()
    const before = readJson(folder, 'routes.json') as Record<string, string[]>
    const gone = Object.entries(before).flatMap(([route, parameters]) =>
      now.has(route) ? parameters.filter(each => !now.get(route)!.has(each)).map(each => `${route}: ${each}`) : [route],
    )
    t.same(gone, [])
    t.end()
  })

  t.test(`a program written for ${release} compiles and runs`, async t => {
    const directory = temporaryDirectory('released')
    cpSync(join(folder, 'embed.ts'), join(directory, 'embed.ts'))
    mkdirSync(join(directory, 'node_modules', '@types'), { recursive: true })
    symlinkSync(resolve('.'), join(directory, 'node_modules', 'isthmus'))
    for (const types of ['@types/node', 'undici-types']) symlinkSync(resolve('node_modules', types), join(directory, 'node_modules', types))
    writeFileSync(join(directory, 'package.json'), '{ "type": "module" }')
    const strict = ['--strict', '--skipLibCheck', '--target', 'es2023', '--module', 'nodenext', '--types', 'node']
    const compiler = resolve('node_modules', 'typescript', 'bin', 'tsc')
    const compiled = await run(process.execPath, [compiler, ...strict, 'embed.ts'], { cwd: directory }).catch(failureOf)
    t.equal(compiled.stdout, '', 'the compiler has nothing to say')
    const [port] = (await freePorts(1)) as [number]
    const env = { ...process.env, SIDECAR_PORT: String(port) }
    const ran = await run(process.execPath, ['embed.js'], { cwd: directory, env }).catch(failureOf)
    t.match(ran.stdout, `dc1 function ${port} true true\n`, ran.stderr)
  })
}

/** What a program that failed has printed. */
function failureOf(error: { stdout?: string; stderr?: string; message: string }): { stdout: string; stderr: string } {
  return { stdout: error.stdout ?? '', stderr: error.stderr ?? error.message }
}

/** The long flags of each command, by its words. */
async function flagsOfCommands(): Promise<Map<string, Set<string>>> {
  const program = new Command('isthmus')
  const context: CliContext = { env: {}, stdin: (async function* () {})(), stdout: { write: () => true }, stderr: { write: () => true } }
  for (const group of commands) (await group.load())(program, context)
  const flags = new Map<string, Set<string>>()
  const visit = (command: Command, words: readonly string[]) => {
    const own = command.createHelp().visibleOptions(command)
    flags.set(words.join(' '), new Set([...own, ...command.options].flatMap(option => option.long ?? [])))
    for (const each of command.commands) for (const name of [each.name(), ...each.aliases()]) visit(each, [...words, name])
  }
  visit(program, [])
  return flags
}

/** The parameters of each route in path and query, by method and path. */
function parametersOfRoutes(): Map<string, Set<string>> {
  const { paths } = openApi(routes) as { paths: Record<string, Record<string, { parameters: { name: string }[] }>> }
  return new Map(
    Object.entries(paths).flatMap(([path, methods]) =>
      Object.entries(methods).map(([method, { parameters }]) => [
        `${method.toUpperCase()} ${path}`,
        new Set(parameters.map(each => each.name)),
      ]),
    ),
  )
}
