/**
 * Every way to run a service, with and without an agent on its host and with and without a cache, in a secure cluster whose hosts start in the wrong order.
 * Runs in a network of its own (reboots.test.ts), and prints a line of JSON for each step: the services that do not serve.
 */
import { once } from 'node:events'
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as delay } from 'node:timers/promises'
import { pathToFileURL } from 'node:url'
import { Network } from '../servers/network.ts'
import { isDeep } from '../support/deep.ts'
import { call, cliPath, runCommand, start, until, type Running } from '../support/processes.ts'
import { temporaryDirectory } from '../support/temporary-directory.ts'

const network = new Network()
const hosts = { agent: await network.host(), alone: await network.host() }
const directory = temporaryDirectory('reboots')
process.chdir(directory)
const register = pathToFileURL(join(cliPath, '..', 'in-process', 'register.js')).href
const homeOf = (host: string) => ({ HOME: join(directory, host), XDG_CACHE_HOME: '' })

/** `run` starts the same proxy as `sidecar`, and the app beside it. */
const ways = isDeep ? ['run', 'sidecar', 'inside'] : ['run', 'inside']
const services = (['agent', 'alone'] as const)
  .flatMap(host => ways.flatMap(way => [false, true].map(isCached => ({ host, way, isCached }))))
  .map((each, i) => ({ ...each, name: `${each.host}-${each.way}${each.isCached ? '-cached' : ''}`, number: i + 1 }))
type Service = (typeof services)[number]
const processes = new Map<string, Running>()

async function cli(...args: string[]): Promise<string> {
  const { code, stdout, stderr } = await runCommand(args, homeOf('server'))
  if (code !== 0) throw new Error(stdout + stderr)
  return stdout
}

const agentArgs = (name: string, address: string) => [
  cliPath,
  'agent',
  '--secure',
  '--data-dir',
  `${name}-data`,
  '--bind',
  address,
  '--node',
  name,
]
const startServer = () =>
  processes.set('server', start(process.execPath, [...agentArgs('server', network.own[0]), '--client', '0.0.0.0'], homeOf('server')))
const startAgent = () =>
  processes.set(
    'agent',
    hosts.agent.start(process.execPath, [...agentArgs('agent', hosts.agent.address), '--join', '@join'], homeOf('agent')),
  )

/** An app answers with its name and the status of its own call to `web`. */
function startService({ host, way, isCached, name, number }: Service): void {
  const server = host === 'alone' && { ISTHMUS_HTTP_ADDR: `https://${network.own[0]}:8501`, ISTHMUS_CACERT: 'server-data/ca.pem' }
  const env = { ...homeOf(host), ...server, ISTHMUS_HTTP_TOKEN_FILE: `${name}.token` }
  const flags = ['--service', `${name}.json`, '--drain-time', '10ms', ...(isCached ? ['--cache-dir', name] : [])]
  const inside = { ISTHMUS_SERVICE: `${name}.json`, ISTHMUS_DRAIN_TIME: '10ms', ...(isCached && { ISTHMUS_CACHE_DIR: name }) }
  const app = ['app.cjs', name, String(9000 + number), String(9100 + number)]
  const node = (args: string[], more = {}) => hosts[host].start(process.execPath, args, { ...env, ...more })
  if (way === 'sidecar' && !processes.has(`app of ${name}`)) processes.set(`app of ${name}`, node(app))
  const command = way === 'run' ? [cliPath, 'run', ...flags, '--', process.execPath, ...app] : [cliPath, 'sidecar', ...flags]
  processes.set(name, way === 'inside' ? node(['--import', register, ...app], inside) : node(command))
}

/** Those without a cache first: they could take the ports of the others. */
const startServices = () => services.toSorted((a, b) => Number(a.isCached) - Number(b.isCached)).forEach(startService)
const stop = (names: string[], signal?: NodeJS.Signals) => Promise.all(names.map(name => processes.get(name)!.stop(signal)))
const names = services.map(each => each.name)

/**
 * A service without a cache waits 10 s for its agent, and then exits for its supervisor to restart it. On a busy machine the agent can take
 * longer to start.
 */
function hasGivenUp({ name, isCached }: Service): boolean {
  const running = processes.get(name)!
  return !isCached && running.child.exitCode !== null && /no agent answers; waiting[^]*Nothing answers at/.test(running.log())
}

async function look(what: string, expected = services): Promise<void> {
  const answerOf = ({ number }: Service) => call(9300 + number, '/', { timeoutMs: 10_000 }).then(({ text }) => text, String)
  let failing = expected
  for (const endMs = performance.now() + 180_000; failing.length > 0 && performance.now() < endMs; await delay(500)) {
    expected.filter(hasGivenUp).forEach(startService)
    const answers = await Promise.all(expected.map(answerOf))
    failing = expected.filter(({ name }, i) => answers[i] !== `${name} 200`)
  }
  console.log(JSON.stringify([what, failing.map(({ name }) => `${name}: ${processes.get(name)!.log().slice(-300)}`)]))
}

async function changeAddresses(how: 'add' | 'delete'): Promise<void> {
  for (const host of Object.values(hosts)) await once(host.start('ip', ['address', how, `${host.address}/24`, 'dev', 'lan']).child, 'close')
}

async function define(name: string, port: number, upstreams: [string, number][]): Promise<void> {
  const proxy = { upstreams: upstreams.map(([destination_name, local_bind_port]) => ({ destination_name, local_bind_port })) }
  writeFileSync(`${name}.json`, JSON.stringify({ service: { name, port, connect: { sidecar_service: { proxy } } } }))
  const token = await cli('acl', 'token', 'create', '--service-identity', name, '--format', 'json')
  writeFileSync(`${name}.token`, (JSON.parse(token) as { SecretID: string }).SecretID)
}

writeFileSync(
  'app.cjs',
  `const [name, port, web] = process.argv.slice(2)
  const asked = () => (web ? fetch('http://127.0.0.1:' + web).then(answer => answer.status, String) : Promise.resolve(''))
  require('node:http').createServer((_, out) => asked().then(status => out.end(name + ' ' + status))).listen(port, '127.0.0.1')`,
)
writeFileSync('http.json', JSON.stringify({ Kind: 'proxy-defaults', Name: 'global', Config: { protocol: 'http' } }))
startServer()
await until('the server runs', () => cli('config', 'write', 'http.json'), 60_000)
await cli('intention', 'create', '*', '*')
writeFileSync('join', /^\S{100,}$/m.exec(await cli('join-token', 'create'))![0])
startAgent()
for (const { name, number } of services) await define(name, 9000 + number, [['web', 9100 + number]])
await define(
  'web',
  9000,
  services.map(({ name, number }) => [name, 9300 + number]),
)
start(process.execPath, [cliPath, 'run', '--service', 'web.json', '--', process.execPath, 'app.cjs', 'web', '9000'], homeOf('server'))
startServices()
await look('the first start')

// Until the agent has stored the plans.
await delay(11_000)
await stop(['server', 'agent', ...names], 'SIGKILL')
// Until the programs of `isthmus run` have noticed.
await delay(2000)
startServices()
await delay(3000)
startAgent()
await look(
  'after a power cut: services before their agent, and no server',
  services.filter(each => each.host === 'agent' || each.isCached),
)
startServer()
await look('the server is back')
const nodes = (await cli('catalog', 'nodes')).split('\n').filter(line => /-cached--/.test(line))
console.log(JSON.stringify(['nodes that are left over', nodes.slice(ways.length)]))

await stop(names)
await stop(['agent'])
await changeAddresses('delete')
startAgent()
await delay(2000)
startServices()
await delay(10_000)
await changeAddresses('add')
await look('the network comes up last')

process.exit(0)
