// Calls that a split or a failover leads to another partition: the summary, `why`, the topology and the caller's log name the fault. Real proxies.
import { createServer as createHttpServer } from 'node:http'
import { connect, createServer, type AddressInfo, type Server } from 'node:net'
import t from 'tap'
import { startSidecar } from '../../../../src/index.ts'
import { createLogger, parseLogLine, silentLogger } from '../../../../src/lib/log.ts'
import { viewsPath, type TopologyView, type TrafficView } from '../../../../src/wire/views/ui-views.ts'
import { isthmus } from '../../../cli/harness.ts'
import { advised } from '../../../support/scenes/advised.ts'
import { onlyDeep } from '../../../support/deep.ts'
import { freePorts } from '../../../support/free-ports.ts'
import { call, cliPath, start as spawn, until } from '../../../support/processes.ts'
import { twoTeams } from '../../../support/scenes/two-teams.ts'

const { url, a, b, ask } = await twoTeams(t)
const ports = await freePorts(16)

async function portOf(server: Server): Promise<number> {
  await new Promise<void>(resolve => server.listen(0, '127.0.0.1', resolve))
  t.teardown(() => void server.close())
  return (server.address() as AddressInfo).port
}

const app = await portOf(createHttpServer((_, response) => response.end()))
const register = (token: string, Node: string, Service: object, more = {}) =>
  ask(token, '/v1/catalog/register', { Node, Address: '127.0.0.1', Service, ...more })
const proxyOf = (name: string, Upstreams: object[] = []) => ({
  Kind: 'connect-proxy',
  Service: `${name}-proxy`,
  Port: ports.pop(),
  Proxy: { DestinationServiceName: name, LocalServicePort: app, Upstreams },
})
async function start(token: string, name: string, upstreams: object[] = [], logger = silentLogger()) {
  await register(token, 'n1', proxyOf(name, upstreams))
  const sidecar = await startSidecar({ proxyId: `${name}-proxy`, agent: { url, token, node: 'n1' }, cacheDir: '', logger })
  t.teardown(() => sidecar.close())
  await sidecar.ready()
}
const write = (token: string, Kind: string, Name: string, entry: object) => ask(token, '/v1/config', { Kind, Name, ...entry })
const inB = (Service: string) => ({ Service, Partition: 'team-b' })

for (const token of [a, b]) {
  await write(token, 'proxy-defaults', 'global', { Config: { protocol: 'http' } })
  await write(token, 'service-defaults', 'db', { Protocol: 'tcp' })
}
const Services = ['quotes', 'tax', 'db', 'pay', 'mail'].map(Name => ({ Name, Consumers: [{ Partition: 'team-a' }] }))
await write(b, 'exported-services', 'team-b', { Services })
await write(b, 'service-resolver', 'mail', { ConnectTimeout: '200ms' })
await write(a, 'service-intentions', 'quotes', { Sources: [{ Name: 'web', Action: 'allow' }] })
await write(a, 'service-splitter', 'quotes', { Splits: [{ Weight: 50 }, { Weight: 50, ...inB('quotes') }] })
await write(a, 'service-splitter', 'rates', {
  Splits: [
    { Weight: 50, Service: 'quotes' },
    { Weight: 50, ...inB('private') },
  ],
})
for (const name of ['tax', 'db']) await write(a, 'service-resolver', name, { Failover: { '*': { Targets: [inB(name)] } } })
await Promise.all([start(a, 'quotes'), ...['quotes', 'tax', 'db'].map(name => start(b, name))])
await register(b, 'n1', proxyOf('pay'))
await register(b, 'dead', proxyOf('mail'), { Check: { CheckID: 'serfHealth', Name: 'Serf Health Status', Status: 'critical' } })

const local = Object.fromEntries(['quotes', 'tax', 'rates', 'db', 'pay', 'mail'].map(name => [name, ports.pop()!]))
const remote = { DestinationPartition: 'team-b', MeshGateway: { Mode: 'remote' } }
const warnings: string[] = []
const stream = { write: (line: string) => void warnings.push(parseLogLine(line)!.msg) }
const upstreams = Object.entries(local).map(([DestinationName, LocalBindPort]) => ({
  DestinationName,
  LocalBindPort,
  ...(['pay', 'mail'].includes(DestinationName) && remote),
}))
await start(a, 'web', upstreams, createLogger({ level: 'warn', stream }))

function send(port: number): Promise<unknown> {
  const socket = connect(port, '127.0.0.1').on('error', () => {})
  socket.resume().write('hello\n')
  return new Promise(resolve => socket.once('close', resolve))
}

/** Calls these upstreams until a problem matches each pattern. */
function shows(called: string[], patterns: RegExp[]): Promise<TrafficView> {
  const look = async () => {
    await Promise.all(called.map(name => (name === 'db' ? send(local[name]!) : call(local[name]!, '/'))))
    const summary = (await ask(a, '/v1/isthmus/traffic')).json as TrafficView
    const lines = summary.Problems.map(({ Kind, Severity, Text }) => `${Severity} ${Kind}: ${Text}`).join('\n')
    const missing = patterns.filter(each => !each.test(lines))
    if (missing.length > 0) throw new Error(`${missing.join(', ')} not in\n${lines}`)
    return summary
  }
  return until('the problems', look, undefined, 100)
}

const why = async (to: string) => (await isthmus(['why', 'web', to], { env: { CONSUL_HTTP_ADDR: url, CONSUL_HTTP_TOKEN: a } })).stdout

t.test('denials, a missing export, a missing gateway and a failover are problems that name the partition', async t => {
  const { Services } = await shows(
    ['quotes', 'tax', 'rates', 'db', 'pay'],
    [
      /^critical upstream-refusing: 100% of the calls from web to tax are denied at team-b\/default\/tax, by the intentions of partition team-b\./m,
      /upstream-refusing: \d\d% of the calls from web to quotes are denied at team-b\/default\/quotes/,
      /upstream-refusing: Connections from web to db are closed without a response at team-b\/default\/db; partition team-b may lack/,
      /calls from web to rates fail at team-b\/default\/private: partition team-b does not export private to this one\./,
      /calls from web to team-b\/default\/pay fail: partition team-b has no healthy mesh gateway\./,
      /^warning upstream-failover: Calls from web to tax have failed over to team-b\/default\/tax/m,
    ],
  )
  const tax = Services.flatMap(each => each.Upstreams).find(each => each.Service === 'tax')!
  t.match(tax, { Denied: tax.Requests, Failovers: ['team-b/default/tax'] })
  t.match(await why('pay'), /next: .* mode none \(a mode in the registration .* wins/)
})

t.test('the topology shows a failover until the preferred target is back', async t => {
  const tax = async () => {
    const key = 'topology?name=web'
    const { views } = (await ask(a, `${viewsPath}?view=:${encodeURIComponent(key)}`)).json as {
      views: Record<string, { value: TopologyView }>
    }
    return views[key]!.value.upstreams.find(each => each.service === 'tax')!
  }
  t.match(await tax(), { verdict: 'unknown', targets: ['team-b/default/tax (failover)'] })
  await register(a, 'n2', proxyOf('tax'))
  await t.resolves(until('the end of the failover', async () => (await tax()).targets.length === 0))
})

t.test('a dead host is not blamed on the gateway before it', async t => {
  // Like a gateway that waits for an instance.
  const Port = await portOf(createServer(socket => socket.on('error', () => {}).resume()))
  await register(b, 'n1', { Kind: 'mesh-gateway', Service: 'gateway', Port })
  await shows(['mail'], [/to team-b\/default\/mail fail: no host of mail in partition team-b answers/])
  t.match(await why('mail'), /^unknown: the agent of 1 of 1 instances of mail does not answer.*\nnext: ask the operator of team-b whether/m)
})

t.test("the caller's sidecar has logged each fault once", t => {
  for (const pattern of [
    /^calls to tax are denied at team-b\/default\/tax, .*; see: isthmus why --partition team-a web tax$/,
    /^calls to tax have failed over to team-b\/default\/tax/,
    /^connections to db are closed without a response at team-b\/default\/db/,
    /calls to rates failed at team-b\/default\/private: partition team-b does not export/,
    /calls to team-b\/default\/pay failed: .* no mesh gateway/,
    /calls to team-b\/default\/mail failed: the mesh gateway accepts connections, but no sidecar/,
  ])
    t.equal(warnings.filter(each => pattern.test(each)).length, 1, String(pattern), { warnings })
  t.end()
})

t.test('a proxy without an agent that has ended does not ask for an agent', async t => {
  const Check = { CheckID: 'serfHealth', Name: 'Serf Health Status', Status: 'critical' }
  await register(a, 'own', proxyOf('job'), { NodeMeta: { 'isthmus-proxy-node': '' }, Check })
  const { Problems } = await shows([], [/agent-lost: The process with the sidecar of job on own has ended/])
  t.notMatch(JSON.stringify(Problems), /Start the agent/)
})

t.test('the advised command starts the gateway of a partition', { skip: onlyDeep }, async t => {
  await ask(b, '/v1/catalog/deregister', { Node: 'n1', ServiceID: 'gateway' })
  const { Problems } = await shows(['pay'], [/team-b has no healthy mesh gateway/])
  const command = advised(Problems.map(each => each.Advice).join('\n'), /starts one/, {
    'HOST:PORT': `127.0.0.1:${(await freePorts(1))[0]}`,
  })
  // A gateway on another host than the server's registers its own node without --node.
  const gateway = spawn(process.execPath, [cliPath, ...command.split(' '), '--node', 'edge'], {
    ISTHMUS_HTTP_ADDR: url,
    ISTHMUS_HTTP_TOKEN: b,
  })
  t.teardown(() => gateway.stop('SIGKILL'))
  await write(b, 'service-intentions', 'pay', { Sources: [{ Name: 'web', Partition: 'team-a', Action: 'allow' }] })
  await start(b, 'pay')
  t.ok(await until('the call works', async () => (await call(local['pay']!, '/')).status === 200))
})
