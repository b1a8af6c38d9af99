// From the counters of a sidecar to the webhook, in simulated time: the real reporter, server and notifier of a vendor.
import t, { type Test } from 'tap'
import { PeeringRecords } from '../../../../src/agent/mesh/peering/records.ts'
import { Notifier } from '../../../../src/agent/operations/notify/notifier.ts'
import { pollMs } from '../../../../src/agent/operations/notify/problem-changes.ts'
import { silentLogger } from '../../../../src/lib/log.ts'
import { managementAuthorizer } from '../../../../src/mesh/acl/authorizer.ts'
import type { Plan } from '../../../../src/mesh/plan/plan.ts'
import { TrafficReporter } from '../../../../src/proxy/control/traffic-reporter.ts'
import { ProxyMetrics } from '../../../../src/proxy/telemetry/metrics.ts'
import { proxyKey } from '../../../../src/wire/proxies/traffic-report.ts'
import { isDeep } from '../../../support/deep.ts'
import { FakeClock } from '../../../support/fake-clock.ts'
import { call } from '../../../support/processes.ts'
import { agentWithHttp } from '../../../support/scenes/agent-parts.ts'
import { type Message, PollClock, startReceiver } from '../../../support/webhook-receiver.ts'

const hour = 3600
const logger = silentLogger()

const changesOf = (messages: Message[]) =>
  messages.flatMap(each => (['Began', 'Ended', 'Unknown'] as const).flatMap(list => each[list].map(({ Kind }) => `${list} ${Kind}`)))

/** The customers' streams are not simulated: their peerings are reported as connected. */
async function startVendor(t: Test, customers = 1) {
  const clock = new FakeClock(Date.now())
  const agent = await agentWithHttp({ clock })
  t.teardown(() => agent.close())
  const { traffic, peerings } = agent.parts
  const api = async (method: string, path: string, body: object) => {
    const { status, text } = await call(agent.server.port, path, { method, body })
    if (status !== 200) throw new Error(text)
  }
  const names = Array.from({ length: customers }, (_, i) => `customer-${i}`)
  for (const PeerName of names) await api('POST', '/v1/peering/token', { PeerName })
  const list = peerings.list.bind(peerings)
  Object.assign(peerings, {
    list: () => ({ ...list(), value: list().value.map(each => ({ ...each, state: 'ACTIVE' })) }),
    silentMs: () => 0,
    health: async () => new Map(),
  })
  const register = (Service: object) => api('PUT', '/v1/catalog/register', { Node: 'n1', Address: '127.0.0.2', Service })
  await register({ Kind: 'connect-proxy', Service: 'api-proxy', Port: 1, Proxy: { DestinationServiceName: 'api' } })
  await register({ Kind: 'mesh-gateway', Service: 'gateway', Port: 2 })
  for (const id of ['api-proxy', 'gateway']) traffic.reports.follow(proxyKey('n1', id))
  const share = async (peers: string[]) => {
    const Services = peers.length > 0 ? [{ Name: 'api', Consumers: peers.map(Peer => ({ Peer })) }] : []
    await api('PUT', '/v1/config', { Kind: 'exported-services', Name: 'default', Services })
  }
  await share(names)
  await fetch(`${agent.url}/v1/snapshot?without-key`).then(backup => backup.arrayBuffer())
  await api('PUT', '/v1/config', {
    Kind: 'service-intentions',
    Name: 'api',
    Sources: names.map(Peer => ({ Name: 'host', Peer, Action: 'allow' })),
  })

  const atFakeTime = <T>(work: () => T): T => {
    Object.defineProperty(performance, 'now', { value: () => clock.monotonicMs(), configurable: true })
    try {
      return work()
    } finally {
      Reflect.deleteProperty(performance, 'now')
    }
  }
  const plan = {
    kind: 'sidecar',
    revision: 1,
    l7: true,
    self: { kind: 'sidecar', service: 'api' },
    chains: new Map(),
    upstreams: new Map(),
  }
  const stopped = new AbortController()
  t.teardown(() => stopped.abort())
  const startSidecar = () => {
    const metrics = new ProxyMetrics('sidecar')
    const state = { plan: plan as unknown as Plan, identity: undefined }
    const options = { agent: { url: agent.url, node: 'n1' }, proxyId: 'api-proxy', metrics, state, logger, signal: stopped.signal }
    return { metrics, reporter: atFakeTime(() => new TrafficReporter(options)) }
  }
  let sidecar = startSidecar()
  const reports = { count: 0 }
  const take = traffic.reports.take.bind(traffic.reports)
  traffic.reports.take = (proxy, report, ...rest) => {
    take(proxy, { ...report, nowMs: undefined }, ...rest)
    reports.count += 1
  }
  const report = async () => {
    const before = reports.count
    // The reporter sends nothing until it has read the response to its previous report.
    while (reports.count === before) {
      atFakeTime(() => sidecar.reporter.onSync({ everyMs: 1000, round: 'a' }))
      await new Promise(resolve => setImmediate(resolve))
    }
  }

  const receiver = await startReceiver(t)
  const polls = new PollClock()
  const config = { datacenter: 'vendor', nodeName: 'vendor', ...receiver.files }
  const notifier = new Notifier({
    config,
    isResponsible: () => true,
    read: open => traffic.toNotify(open),
    store: agent.store,
    clock: polls,
    logger,
  })
  t.teardown(() => notifier.close())
  const answer = (status: 2 | 4 | 5, count = 1, caller = 'host') => {
    sidecar.metrics.requests('inbound', '').byClass[status].count += count
    sidecar.metrics.callers.of('api', { service: caller, peer: 'customer-0' }).byClass[status].count += count
  }
  return {
    plan,
    share,
    receiver,
    answer,
    deny: (caller: string) => {
      answer(4, 1, caller)
      sidecar.metrics.denials({ service: caller, peer: 'customer-0' }, 'denied-by-default').count += 1
    },
    callUpstream: (status: 2 | 5, name = 'api') => (sidecar.metrics.requests('outbound', name).byClass[status].count += 1),
    /** Stores the terms with which the first customer shares its service `db`. */
    shareWith: (...callers: string[]) => {
      const grants = callers.map(caller => ({ service: 'db', protocol: 'http' as const, caller }))
      const records = new PeeringRecords(agent.store, agent.parts.tables)
      return records.update('customer-0', current => ({ ...current!, terms: { grants, ended: [] } }))
    },
    importFor: (...Callers: string[]) =>
      api('PUT', '/v1/config', { Kind: 'imported-services', Name: 'customer-0', Services: [{ Name: 'db', Callers }] }),
    connect: () => (sidecar.metrics.connections('inbound').count += 1),
    restartSidecar: () => (sidecar = startSidecar()),
    problems: async () =>
      (await traffic.causes(managementAuthorizer)).map(each => `${each.severity} ${each.kind}: ${each.text} ${each.advice}`),
    /** Lets time pass, calls `act` in each interval of `everyS`, and returns what was posted. */
    pass: async (seconds: number, act = () => {}, everyS = 5) => {
      for (let at = 0; at < seconds; at += pollMs / 1000) {
        if (at % everyS === 0) act()
        await clock.advance(pollMs)
        await report()
        await polls.poll()
      }
      return changesOf(receiver.messages.splice(0))
    },
  }
}

t.test('idle customers post nothing in an hour', async t => {
  const { pass, receiver, answer } = await startVendor(t, isDeep ? 200 : 10)
  answer(2)
  t.strictSame(await pass(hour), [], 'nothing is posted')
  t.ok(receiver.state.beats >= 55, 'the heartbeat says that the problems were evaluated')
})

t.test('an app with 1% errors posts at most once in an hour', async t => {
  for (const [callsPerPoll, everyS] of [
    [1, 30],
    [1, 5],
    [5, 5],
    [50, 5],
  ] as const) {
    const { pass, answer } = await startVendor(t)
    let seed = callsPerPoll * everyS
    const fails = () => (seed = (seed * 48_271) % 2_147_483_647) % 100 === 0
    const posted = await pass(hour, () => Array.from({ length: callsPerPoll }, () => answer(fails() ? 5 : 2)), everyS)
    t.ok(posted.filter(each => each.startsWith('Began')).length <= 1, `with ${callsPerPoll} calls every ${everyS} s: ${posted.join()}`)
  }
})

t.test('an app that fails its rare calls is a problem until a call succeeds', async t => {
  const { pass, answer, problems, restartSidecar, connect } = await startVendor(t)
  answer(2, 50)
  await pass(30)
  answer(5)
  t.strictSame([await pass(60), await problems()], [[], []], 'one failed call is no problem, although it is the last')
  t.strictSame(await pass(150, () => answer(5), 30), ['Began app-failing'], 'a call every 30 s is posted')
  t.strictSame(await pass(600), [], 'a pause of the callers ends nothing')
  t.match(await problems(), [/^critical app-failing: api fails 100% of its requests. The last call was 10m ago/], 'status still has it')
  t.strictSame(await pass(hour), ['Unknown app-failing'], 'after an hour, its state is unknown')
  t.match(await problems(), [/^warning app-failing: The state of these calls is unknown/], 'and status says so')
  t.strictSame(await pass(60, () => answer(5), 60), ['Began app-failing'], 'the next failure is posted again')
  restartSidecar()
  t.strictSame(await pass(120), [], 'a restart of the sidecar ends nothing')
  connect()
  t.strictSame([...(await pass(5)), ...(await pass(60, () => answer(5), 60))], [], 'nor does the connection of a failed call')
  answer(2)
  t.strictSame(await pass(45), ['Ended app-failing'], 'one successful call does')
})

t.test("a caller's failing upstream lasts like an app", async t => {
  const { pass, callUpstream } = await startVendor(t)
  t.strictSame(await pass(600, () => callUpstream(5), 120), ['Began upstream-failing'], 'rare failures are posted once')
  callUpstream(2)
  t.strictSame(await pass(45), ['Ended upstream-failing'], 'a success ends it')
})

for (const ended of ['share', 'import'])
  t.test(`a caller's failing calls to a peer end with its own ${ended}, although other callers keep theirs`, async t => {
    const { pass, callUpstream, shareWith, importFor, problems } = await startVendor(t)
    await shareWith('api', 'job')
    await importFor('api', 'job')
    await pass(150, () => callUpstream(5, 'db?peer=customer-0'), 30)
    await pass(60)
    t.match((await problems()).join('\n'), /critical upstream-failing: .* from api to db@customer-0/, 'the problem outlasts a pause')
    await (ended === 'share' ? shareWith : importFor)('job')
    t.ok((await pass(45)).includes('Ended upstream-failing'), 'its end is posted')
    t.notMatch((await problems()).join('\n'), /upstream-failing/, 'check no longer fails for it')
  })

t.test('a denial ends with the first allowed call, or with its share', async t => {
  const { pass, deny, answer, problems, plan, share } = await startVendor(t)
  await pass(10)
  await pass(5, () => deny('job'))
  t.match(await problems(), [/Calls from job@customer-0 to api are denied/], 'one denial is listed')
  plan.revision += 1
  await pass(5)
  await pass(5, () => answer(2, 1, 'job'))
  t.strictSame(await problems(), [], 'not after the rules have changed and a call has succeeded')
  t.strictSame(await pass(60, () => deny('job')), ['Began intention-missing'], 'repeated denials are posted')
  t.strictSame(await pass(120), [], 'they outlast a pause')
  await share([])
  t.ok((await pass(45)).includes('Ended intention-missing'), 'but not the share')
})
