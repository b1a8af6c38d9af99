// ACLs are switched off, to report, to enforce and off again under load between two services, with DNS, health queries and
// registrations beside them. No request of a caller with the right token fails, and the report names whatever enforce denies.
import t from 'tap'
import { askUdp, digQuery } from '../../agent/mesh/dns/client.ts'
import { freePorts } from '../../support/free-ports.ts'
import { fullPace, PacedTraffic } from '../../support/paced-traffic.ts'
import { call, ClusterProcess, start, type Answer } from '../../support/processes.ts'
import { until } from '../../support/until.ts'

const secret = (digit: string) => `${digit.repeat(8)}-2222-3333-4444-555555555555`
const tokens = { root: secret('1'), web: secret('2'), api: secret('3'), small: secret('4'), writer: secret('5') }
const anonymous = '00000000-0000-0000-0000-000000000002'

/** Does something again and again until it is over, and keeps what failed. */
class Beside {
  readonly failed: string[] = []
  done = 0
  #over = false
  readonly #running: Promise<void>

  constructor(what: string, everyMs: number, once: (i: number) => Promise<string>) {
    this.#running = (async () => {
      for (let i = 0; !this.#over; i += 1) {
        const problem = await once(i).catch((error: Error) => error.message)
        if (problem !== '') this.failed.push(`${what} ${i}: ${problem}`)
        this.done += 1
        await new Promise(resolve => setTimeout(resolve, everyMs))
      }
    })()
  }

  async stop(): Promise<void> {
    this.#over = true
    await this.#running
  }
}

const deep = process.env['ISTHMUS_DEEP'] === '1'
/** Duration of the traffic after each change. */
const afterMs = deep ? 10_000 : 1500

/** Requests that need permissions of all kinds. The last ones are answered to each caller, without what it may not read. */
const asked: [method: string, path: string, body?: unknown][] = [
  ['PUT', '/v1/kv/secret', 'x'],
  ['GET', '/v1/kv/secret'],
  ['PUT', '/v1/agent/service/register', { Name: 'job-1' }],
  ['PUT', '/v1/agent/check/register', { Name: 'disk', TTL: '1h', Status: 'passing' }],
  ['PUT', '/v1/session/create', { TTL: '10s' }],
  ['PUT', '/v1/event/fire/deploy'],
  ['GET', '/v1/operator/raft/configuration'],
  ['PUT', '/v1/config', { Kind: 'service-defaults', Name: 'job-1', Protocol: 'http' }],
  ['GET', '/v1/peerings'],
  ['GET', '/v1/agent/metrics'],
  ['GET', '/v1/catalog/services'],
  ['GET', '/v1/catalog/nodes'],
  ['GET', '/v1/health/service/api'],
]

/** Traffic of up to 500 requests a second, but no more than this machine carries now, so that none waits for others. */
async function carried(port: number, appPort: number): Promise<PacedTraffic> {
  const start = (perSecond: number) => new PacedTraffic({ httpPorts: [port], appPort, pace: { ...fullPace, perSecond } })
  const pause = (ms: number) => () => new Promise<void>(resolve => setTimeout(resolve, ms))
  // New processes are slow, and what waits because of it would wait on.
  const first = start(125)
  await first.during('warming up', pause(4000), 0)
  await first.stop()
  for (const perSecond of [500, 250, 125, 60]) {
    const traffic = start(perSecond)
    await traffic.during('beginning', pause(1000), 0)
    const { sent, queued, failed, slowestMs, own } = await traffic.during('measuring', pause(2000), 0)
    const facts = `${sent} sent, ${queued} waited for a connection, ${failed.length} failed, slowest ${slowestMs} ms, this process stalled ${own.loopMs} ms, the app ${own.controlMs} ms`
    t.comment(`${perSecond} requests a second: ${facts}`)
    if (queued + failed.length === 0) return traffic
    await traffic.stop()
  }
  throw new Error('this machine carries no 60 requests a second')
}

t.setTimeout(300_000)

t.test('no request fails while the mode changes', async t => {
  const cluster = await ClusterProcess.startInsecure('dc1', { acl: { default_policy: 'deny' }, log_level: 'error' })
  t.teardown(() => cluster.stop())
  const app = start(process.execPath, [
    '-e',
    'require("http").createServer((i, o) => i.resume().once("end", () => o.end("ok"))).listen(0, "127.0.0.1", function () { console.log(this.address().port) })',
  ])
  t.teardown(() => app.stop())
  const appPort = Number(await until('the port of the app', async () => /\d+/.exec(app.log())?.[0]))
  const api = (method: string, path: string, body?: unknown, token: string = tokens.root): Promise<Answer> =>
    call(cluster.ports.http, path, { method, body, headers: token === '' ? {} : { 'X-Consul-Token': token } })
  const done = async (answer: Promise<Answer>) => {
    const { status, text, json } = await answer
    if (status !== 200) throw new Error(`${status} ${text}`)
    return json
  }
  const [port] = await freePorts(1)
  const proxy = { Upstreams: [{ DestinationName: 'api', LocalBindPort: port }] }
  await done(api('PUT', '/v1/agent/service/register', { Name: 'api', Port: appPort, Connect: { SidecarService: {} } }))
  await done(api('PUT', '/v1/agent/service/register', { Name: 'web', Port: 9, Connect: { SidecarService: { Proxy: proxy } } }))
  // Their tokens do not exist yet: while ACLs are off, that does not matter.
  await Promise.all((['web', 'api'] as const).map(name => cluster.proxy(name, 'sidecar', '--for', name, '--token', tokens[name])))

  const traffic = await carried(port!, appPort)
  const health = new Beside('health', 20, async () => {
    const { status, json } = await api('GET', '/v1/health/service/api?passing', undefined, tokens.web)
    return status === 200 && (json as unknown[]).length === 1 ? '' : `${status} with ${JSON.stringify(json).length} bytes`
  })
  const dns = new Beside('DNS', 20, async () => {
    const rcode = (await askUdp(cluster.ports.dns, digQuery('api.service.consul', 'A')))!.readUInt8(3) & 0x0f
    return rcode === 0 ? '' : `rcode ${rcode}`
  })
  const registrations = new Beside('registration', 50, async i => {
    const name = `job-${i % 5}`
    const { status, text } = await api('PUT', '/v1/agent/service/register', { Name: name, Port: 1 + (i % 9) }, tokens.writer)
    return status === 200 ? '' : `${status} ${text}`
  })
  const beside = [health, dns, registrations]
  // A test that fails half-way ends, too.
  const stop = () => Promise.all([traffic.stop(), ...beside.map(each => each.stop())])
  t.teardown(stop)
  /** The answers to a caller without a token, to one with too small a policy, and to one that may do everything. */
  const answers = async () => {
    const statuses = async (token: string) => {
      const all: number[] = []
      for (const [method, path, body] of asked) all.push((await api(method, path, body, token)).status)
      return all
    }
    return { none: await statuses(''), small: await statuses(tokens.small), root: await statuses(tokens.root) }
  }

  const change = async (Mode: string) => void (await done(api('PUT', '/v1/acl/mode', { Mode })))
  const under = async (what: string, action: () => Promise<void>) => {
    const { sent, failed, lateHere } = await traffic.during(what, action, afterMs)
    t.comment(`${what}: ${sent} requests, ${failed.length} failed, ${lateHere} late by this process`)
    t.same(failed, [], what)
    for (const each of beside) t.same(each.failed.splice(0), [], `beside: ${what}`)
  }
  const before = await answers()

  await under('report', () => change('report'))
  t.same(await answers(), before, 'report denies nothing')
  await under('tokens are made', async () => {
    await done(api('PUT', '/v1/acl/bootstrap', { BootstrapSecret: tokens.root }))
    const give = async (SecretID: string, Rules: string, more: object = {}) => {
      if (Rules !== '') await done(api('PUT', '/v1/acl/policy', { Name: SecretID, Rules }))
      await done(api('PUT', '/v1/acl/token', { SecretID, ...(Rules !== '' && { Policies: [{ Name: SecretID }] }), ...more }))
    }
    for (const name of ['web', 'api'] as const) await give(tokens[name], '', { ServiceIdentities: [{ ServiceName: name }] })
    await give(tokens.small, 'service "job-1" { policy = "read" }')
    await give(tokens.writer, 'service_prefix "job-" { policy = "write" }')
    // DNS asks without a token.
    await done(
      api('PUT', '/v1/acl/policy', { Name: 'discovery', Rules: 'service "api" { policy = "read" } node_prefix "" { policy = "read" }' }),
    )
    await done(api('PUT', `/v1/acl/token/${anonymous}`, { Policies: [{ Name: 'discovery' }] }))
  })
  interface Report {
    Tokens: { AccessorID: string; Denials: { Resource: string; Access: string; Name: string }[] }[]
    CallsWithoutIntention: { Source: string; Destination: string }[]
  }
  const report = async () => (await done(api('GET', '/v1/acl/report'))) as Report
  const calls = await until('the call without an intention', async () => {
    const { CallsWithoutIntention } = await report()
    return CallsWithoutIntention.length > 0 && CallsWithoutIntention
  })
  t.match(calls, [{ Source: 'web', Destination: 'api', Last: /^20/ }])
  t.equal(calls.length, 1)
  const { AccessorID: small } = (await done(api('GET', '/v1/acl/token/self', undefined, tokens.small))) as { AccessorID: string }
  /** What the report says of the two callers that lack permissions. */
  const denials = async () => {
    const { Tokens } = await report()
    const ofCaller = (accessor: string) => Tokens.filter(each => each.AccessorID === accessor).flatMap(each => each.Denials)
    const textOf = ({ Resource, Access, Name }: { Resource: string; Access: string; Name: string }) => `${Resource}:${Access} ${Name}`
    return { none: new Set(ofCaller(anonymous).map(textOf)), small: new Set(ofCaller(small).map(textOf)) }
  }
  t.same(await answers(), before, 'report denies nothing to tokens that exist')
  const reported = await denials()

  await under('an intention is written', async () => {
    const Sources = [{ Name: 'web', Action: 'allow' }]
    await done(api('PUT', '/v1/config', { Kind: 'service-intentions', Name: 'api', Sources }))
  })
  await under('enforce', () => change('enforce'))
  const enforced = await answers()
  const allowed = (statuses: number[]) => asked.filter((_, i) => statuses[i] !== 403).map(([method, path]) => `${method} ${path}`)
  t.same(enforced.root, before.root)
  const filtered = ['GET /v1/catalog/services', 'GET /v1/catalog/nodes', 'GET /v1/health/service/api']
  t.same({ none: allowed(enforced.none), small: allowed(enforced.small) }, { none: filtered, small: filtered })
  const denied = await denials()
  for (const caller of ['none', 'small'] as const) {
    t.ok(denied[caller].size > 8, `${denied[caller].size} denials`)
    t.same(
      [...denied[caller]].filter(each => !reported[caller].has(each)),
      [],
      'report has named every denial',
    )
  }
  await under('off', () => change('off'))
  t.same(await answers(), before)
  await under('enforce again', () => change('enforce'))
  await under('off again', () => change('off'))

  await until('the other callers have been served', async () => beside.every(each => each.done > 50))
  await stop()
})
