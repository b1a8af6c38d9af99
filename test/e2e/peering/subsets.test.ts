// Three clusters with the same config entries, of which only west runs the subset v2. A call that is routed to a subset stays in it.
import { Resolver } from 'node:dns/promises'
import { once } from 'node:events'
import { writeFileSync } from 'node:fs'
import { Agent as HttpAgent, createServer, type IncomingMessage, type ServerResponse } from 'node:http'
import { createServer as createHttp2Server } from 'node:http2'
import { Agent, get } from 'node:https'
import type { AddressInfo } from 'node:net'
import { join } from 'node:path'
import { text as readText } from 'node:stream/consumers'
import t from 'tap'
import { viewsPath } from '../../../src/wire/views/ui-views.ts'
import { isDeep } from '../../support/deep.ts'
import { freePorts } from '../../support/free-ports.ts'
import { call, ClusterProcess, until } from '../../support/processes.ts'
import { registerWeb } from '../../support/scenes/two-clusters.ts'
import { temporaryDirectory } from '../../support/temporary-directory.ts'

t.setTimeout(900_000)
const clusters = await Promise.all(['east', 'north', 'west'].map(name => ClusterProcess.startInsecure(name)))
t.teardown(() => Promise.all(clusters.map(each => each.stop())))
const [east, north, west] = clusters as [ClusterProcess, ClusterProcess, ClusterProcess]
const [cartPort, rpcPort, ...ports] = (await freePorts(8)) as [number, number, ...number[]]
const portOf = (cluster: ClusterProcess) => ports[clusters.indexOf(cluster)]!

const groupOf = (...peers: string[]) => ({
  Kind: 'sameness-group',
  Name: 'shop',
  IncludeLocal: true,
  DefaultForFailover: true,
  Members: peers.map(Peer => ({ Peer })),
})
const splitter = (percent: number) => ({
  Kind: 'service-splitter',
  Name: 'api',
  Splits: [
    { Weight: 100 - percent, ServiceSubset: 'v1' },
    { Weight: percent, ServiceSubset: 'v2' },
  ],
})
const resolver = {
  Kind: 'service-resolver',
  Name: 'api',
  Subsets: { v1: { Filter: 'Service.Meta.version == v1' }, v2: { Filter: 'Service.Meta.version == v2' } },
  Failover: { '*': { SamenessGroup: 'shop' } },
}
const exportsTo = (...Consumers: object[]) => ({ Kind: 'exported-services', Name: 'default', Services: [{ Name: '*', Consumers }] })
const allowing = (...sources: object[]) => ({
  Kind: 'service-intentions',
  Name: '*',
  Sources: sources.map(each => ({ Name: 'web', Action: 'allow', ...each })),
})
const shop = { SamenessGroup: 'shop' }

async function write(cluster: ClusterProcess, ...entries: object[]): Promise<void> {
  for (const entry of entries) await cluster.api('PUT', '/v1/config', entry)
}

async function run(cluster: ClusterProcess, ...args: string[]): Promise<string> {
  const { stdout, stderr } = await cluster.cli(...args)
  return stdout + stderr
}

/** Starts an instance that answers with its version, its cluster, and the headers that a split or `load` may have set. */
async function startApp(cluster: ClusterProcess, Name: string, version: string, protocol = 'http'): Promise<void> {
  const app = protocol === 'http' ? createServer() : createHttp2Server()
  let failures = 0
  app.on('request', ({ headers, url }: IncomingMessage, response: ServerResponse) => {
    // Consecutive errors would eject the instance.
    response.statusCode = url === '/fail' && version === 'v2' && failures++ % 2 === 0 ? 500 : 200
    const answer = () => response.end([`${version}@${cluster.datacenter}`, headers['x-leg'], headers['x-isthmus-served-by']].join(''))
    if (url === '/slow') setTimeout(answer, 3000).unref()
    else answer()
  })
  await once(app.listen(0, '127.0.0.1').unref(), 'listening')
  const [ID, Port] = [`${Name}-${version}`, (app.address() as AddressInfo).port]
  await cluster.api('PUT', '/v1/agent/service/register', { ID, Name, Port, Meta: { version }, Connect: { SidecarService: {} } })
  await cluster.proxy(ID, 'sidecar', '--for', ID)
}

/** Counts the answers to a cluster's calls. */
async function answers(cluster: ClusterProcess, count: number, headers = {}): Promise<Record<string, number>> {
  const counts: Record<string, number> = {}
  const agent = new HttpAgent({ keepAlive: true })
  let left = count
  const loop = async () => {
    while (left-- > 0) {
      const { status, text } = await call(portOf(cluster), '/', { headers, agent })
      const key = status === 200 ? text : String(status)
      counts[key] = (counts[key] ?? 0) + 1
    }
  }
  await Promise.all(Array.from({ length: 8 }, loop)).finally(() => agent.destroy())
  return counts
}

const untilOnly = (cluster: ClusterProcess, ...expected: string[]) =>
  until(`${expected.join(' and ')} answer the calls of ${cluster.datacenter}`, async () => {
    return (
      Object.keys(await answers(cluster, 200))
        .sort()
        .join() === expected.toSorted().join()
    )
  })

for (const [one, other] of [
  [east, north],
  [east, west],
  [north, west],
] as const) {
  const { json } = await one.api('POST', '/v1/peering/token', { PeerName: other.datacenter })
  await other.api('POST', '/v1/peering/establish', { PeerName: one.datacenter, ...(json as object) })
}
await Promise.all(
  clusters.map(async (cluster, i) => {
    const defaults = { Kind: 'proxy-defaults', Name: 'global', Config: { protocol: 'http' } }
    await write(cluster, defaults, groupOf('east', 'north', 'west'), exportsTo(shop), allowing(shop), resolver, splitter(30))
    await cluster.proxy('gateway', 'gateway', '--address', `127.0.0.1:${ports[3 + i]}`)
    await startApp(cluster, 'api', 'v1')
    if (cluster === west) await startApp(cluster, 'api', 'v2')
    const upstreams = { api: portOf(cluster), ...(cluster === north && { cart: cartPort }), ...(cluster === east && { rpc: rpcPort }) }
    await registerWeb(
      cluster,
      Object.entries(upstreams).map(([DestinationName, LocalBindPort]) => ({ DestinationName, LocalBindPort })),
    )
    await cluster.proxy('web', 'sidecar', '--for', 'web')
  }),
)

await t.test('callers in each cluster send 30% to v2, which runs only in west', async t => {
  // The margin is 6.5 standard deviations, so chance breaks it less than once in a billion runs. A second split at the exporter would leave 9%.
  const [calls, marginPercent] = isDeep ? [20_000, 2.2] : [600, 12.2]
  for (const cluster of clusters) {
    const name = cluster.datacenter
    await untilOnly(cluster, `v1@${name}`, 'v2@west')
    const { [`v1@${name}`]: _, 'v2@west': canary = 0, ...others } = await answers(cluster, calls)
    const percent = (100 * canary) / calls
    t.same(others, {}, `no call of ${name} fails, or goes to v1 of another cluster`)
    t.ok(Math.abs(percent - 30) <= marginPercent, `v2 gets about 30% of the calls of ${name}: ${percent}%`)
  }
})

await t.test('why names the subset at a member, and the member that lacks it', async t => {
  const said = await run(east, 'why', 'web', 'api')
  t.match(said, /uses api \(v2\)@west/)
  t.match(said, /last resort: api@north \(it lacks the subset\)/)
})

await t.test('load, metrics, top and the UI count calls and errors by subset and cluster', async t => {
  const said = await run(east, 'load', 'api/fail', '-n', '100', '-c', '1', '-t', '60s')
  t.match(said, /served by +v1 of api in this cluster: \d+ \([\d.]+%\)\n +v2 of api@west: \d+ \([\d.]+%\), \d+ failed/, 'load')
  const asked = await call(portOf(east), '/', { headers: { 'x-isthmus-served-by': '?' } })
  t.match(asked.text, /^v\d@\w+$/, 'the app does not get the header of load')
  t.notOk((await call(portOf(east), '/')).headers['x-isthmus-served-by'], 'a call without it is told nothing')
  const { text } = await call(east.adminPort('web'), '/metrics')
  t.match(text, /isthmus_proxy_subset_requests_total\{upstream="api",peer="west",target="api",subset="v2",class="5xx"/, 'errors of v2')
  t.match(text, /isthmus_proxy_subset_requests_total\{upstream="api",peer="",target="api",subset="v1",class="2xx"/, 'calls of v1')
  const isShown = async () => {
    await answers(east, 200)
    return /v1 of api +[\d.]+[^]*v2 of api@west +[\d.]+/.test(await run(east, 'top', '--once'))
  }
  await t.resolves(until('top shows the subsets', isShown), 'top')
  const isInView = async () => {
    await answers(east, 200)
    const view = await east.api('GET', `${viewsPath}?view=:traffic`)
    return /"Subsets":\[\{"Service":"api",[^}]*"Subset":"v1"[^}]*\},\{[^}]*"Subset":"v2"/.test(view.text)
  }
  await t.resolves(until('the view has the subsets', isInView), 'the web UI gets them')
  const isShownInWest = async () => {
    await answers(east, 200)
    return /v2 for partners +[\d.]+/.test(await run(west, 'top', '--once', 'api'))
  }
  await t.resolves(until('west shows the subset', isShownInWest), 'the cluster that runs the canary sees the calls of partners')
  const durations = /isthmus_proxy_subset_request_duration_seconds_count\{upstream="api",peer="",target="api",subset="v2"/
  t.match((await call(west.adminPort('gateway'), '/metrics')).text, durations, 'and its gateway has their durations')
})

await t.test("the exporter's router still runs, and the leg of its split edits the headers", async t => {
  const { Splits, ...entry } = splitter(5)
  const Routes = [{ Match: { HTTP: { Header: [{ Name: 'x-old', Present: true }] } }, Destination: { ServiceSubset: 'v1' } }]
  const edited = { ...entry, Splits: [Splits[0], { ...Splits[1], RequestHeaders: { Set: { 'x-leg': '+leg' } } }] }
  await write(west, { Kind: 'service-router', Name: 'api', Routes }, edited)
  await write(east, splitter(100))
  await t.resolves(untilOnly(east, 'v2@west+leg'), 'the leg')
  t.same(await answers(east, 20, { 'x-old': '1' }), { 'v1@west': 20 }, 'the route')
  await write(west, splitter(5))
})

await t.test('HTTP/2 calls keep their subset, too', async t => {
  const Name = 'rpc'
  const defaults = { Kind: 'service-defaults', Name, Protocol: 'http2' }
  await write(west, defaults, { ...resolver, Name }, { ...splitter(5), Name })
  await write(east, defaults, { ...resolver, Name }, { ...splitter(100), Name })
  await startApp(west, Name, 'v2', 'http2')
  const isServed = async () => {
    const { stdout } = await east.cli('load', Name, '-n', '50', '-c', '1', '--json')
    return stdout.includes('"servedBy":[{"service":"rpc","peer":"west","subset":"v2","answered":50,"errors":0}]')
  }
  await t.resolves(until('v2 answers every call', isServed))
})

await t.test('the stable version serves the calls of a canary that no member offers', async t => {
  await write(west, splitter(0))
  await write(east, splitter(30))
  await t.resolves(untilOnly(east, 'v1@east'), "in the caller's cluster")
  await write(east, splitter(100))
  await t.resolves(untilOnly(east, 'v1@north'), 'without a stable split there, at the gateway of a member')
  await write(west, splitter(5))
  await t.resolves(untilOnly(east, 'v2@west'), 'west gives it a weight again')
})

await t.test('a drained member gives its canary to the stable version of another', async t => {
  t.notMatch(await run(west, 'drain', '--dry-run'), /stays: this cluster's calls to api/, 'the dry run knows that')
  await write(west, splitter(100))
  t.match(await run(west, 'drain', '--dry-run'), /stays: this cluster's calls to api \(v2\)/, 'without a stable split, the version stays')
  await north.api('PUT', '/v1/isthmus/drains', {})
  await write(west, splitter(0))
  await t.resolves(untilOnly(east, 'v1@west'), 'of the members without it, the drained one comes last')
  await run(north, 'drain', '--end')
  await write(west, splitter(5))
  await untilOnly(east, 'v2@west')
})

await t.test('previews agree with the calls', async t => {
  const path = join(temporaryDirectory('preview'), 'entry.json')
  const previews = async (cluster: ClusterProcess, entry: object) => {
    writeFileSync(path, JSON.stringify(entry))
    const results = await Promise.all([cluster.cli('whatif', path), cluster.cli('config', 'write', '--dry-run', path)])
    t.match(results, [{ code: 0 }, { code: 0 }], 'both exit with 0')
    return results.map(({ stdout, stderr }) => stdout + stderr)
  }
  const { Failover: _, ...local } = resolver
  const warning = /api \(v2\), which has no instance/
  t.match(await previews(east, local), [warning, warning], 'both warn of a subset that loses its failover')
  await write(east, local)
  await t.resolves(untilOnly(east, '503'), 'and its calls fail')
  t.notMatch((await previews(east, resolver)).join(), /no instance/, 'neither warns if a member runs the subset')
  await write(east, resolver)

  const between = { ...splitter(0), Splits: ['north', 'east'].map(Peer => ({ Weight: 50, Peer })) }
  const said = (await previews(north, between)).join()
  t.match(said, /web@east -> api .*\n.*\n +\+ allow/, "a split to a peer leaves a partner's calls allowed")
  t.notMatch(said, /unreachable|@north|no peering/, "and the cluster's own name is no peer")
  await write(north, between)
  await write(east, between)
  await t.resolves(untilOnly(east, 'v1@east', 'v1@north'), 'the same splitter serves all calls in both members')
  await write(north, splitter(30))
  await write(east, splitter(100))
})

await t.test('entries that all members share cause no warning and no partner of their own', async t => {
  t.notMatch(await run(west, 'status'), /fail over to another cluster|no peering/)
  for (const path of [
    '/v1/isthmus/shares',
    ...['mesh', 'topology?name=api'].map(each => `${viewsPath}?view=:${encodeURIComponent(each)}`),
  ]) {
    const { text } = await west.api('GET', path)
    t.match(text, /"(peer|name)": ?"east"/i, `${path} has the other members`)
    t.notMatch(text, /"(peer|name)": ?"west"/i, 'but not this one')
  }
})

await t.test("only a member of the exporter's group can choose a subset, and only in its handshake", async t => {
  const { CertPEM: cert, PrivateKeyPEM: key } = (await east.api('GET', '/v1/agent/connect/ca/leaf/web')).json as Record<string, string>
  const [{ Service }] = (await east.api('GET', '/v1/health/connect/api?peer=west')).json as any
  const tls = { cert, key, servername: Service.Connect.PeerMeta.SNI[0], rejectUnauthorized: false, keepAlive: true }
  const gateway = { host: '127.0.0.1', port: Service.Port }
  const asking = new Agent({ ...tls, ALPNProtocols: ['http/1.1', 'isthmus-subset/v2'] })
  const plain = new Agent(tls)
  t.teardown(() => [asking, plain].forEach(each => each.destroy()))
  const versionsAtGateway = async (agent: Agent) => {
    const seen = new Set<string>()
    const options = { ...gateway, agent, headers: { 'x-isthmus-subset': 'v2' } }
    for (let i = 0; i < 50; i++) seen.add(await readText((await once(get(options), 'response'))[0]))
    return [...seen].sort().join()
  }
  const partner = { Peer: 'east' }
  await write(west, exportsTo(shop, partner), allowing(shop, partner), splitter(50))
  await t.resolves(
    until('both answer', async () => (await versionsAtGateway(plain)) === 'v1@west,v2@west'),
    'a header chooses nothing',
  )
  t.equal(await versionsAtGateway(asking), 'v2@west', 'a member chooses')

  const [response] = await once(get({ ...gateway, agent: plain, headers: { 'x-isthmus-served-by': '?' } }), 'response')
  t.notOk(response.resume().headers['x-isthmus-served-by'], 'a gateway does not name its target')

  const customers = { Kind: 'sameness-group', Name: 'customers', Members: [partner] }
  await write(west, customers, groupOf('north'))
  await t.resolves(
    until('both answer', async () => (await versionsAtGateway(asking)) === 'v1@west,v2@west'),
    'a partner does not',
  )
  await write(east, groupOf('west'))
  await t.resolves(untilOnly(east, 'v1@west', 'v2@west'), "its calls are split by the exporter's weights")
  const says = async () => (await run(east, 'why', 'web', 'api')).includes('the subset v2 is not kept at west')
  await t.resolves(until('why names the peer', says), 'and why says so')
})

await t.test("a member's service has a virtual address without a resolver", async t => {
  await startApp(west, 'cart', 'v1')
  const dns = new Resolver()
  dns.setServers([`127.0.0.1:${north.ports.dns}`])
  let address = ''
  await until('the name has an address', async () =>
    Boolean((address = (await dns.resolve4('cart.virtual.consul').catch(() => []))[0] ?? '')),
  )
  const called = await run(north, 'run', '--as', 'web', '--', 'curl', '-sS', `http://${address}/`)
  t.match(called, /v1@west/, 'the address leads to the member')
})

await t.test('the remedies in the warnings of a write restore the failover and the timeout', async t => {
  const directory = temporaryDirectory('entries')
  const writeFiles = (...texts: string[]) => {
    const paths = texts.map((_, i) => join(directory, `${i}.hcl`))
    for (const [i, path] of paths.entries()) writeFileSync(path, texts[i]!)
    return run(north, 'config', 'write', ...paths)
  }
  const answersWith = (status: number, path: string) =>
    until(`${path} gets ${status}`, async () => (await call(cartPort, path)).status === status)
  const entry = (kind: string, ...lines: string[]) => [`Kind = "service-${kind}"`, 'Name = "cart"', ...lines].join('\n')
  const timeout = 'RequestTimeout = "1s"'
  const remedyIn = (said: string) => /(?:add|with): (.*)$/m.exec(said)![1]!

  const failover = remedyIn(await writeFiles(entry('defaults', 'Protocol = "http"'), entry('resolver', timeout)))
  await t.resolves(answersWith(503, '/'), 'a resolver turns the failover off')
  t.notMatch(await writeFiles(entry('resolver', timeout, failover)), /add:/, 'the remedy ends the warning')
  await t.resolves(answersWith(200, '/'), 'and restores the failover')
  await t.resolves(answersWith(504, '/slow'), 'with the timeout')

  const route = remedyIn(await writeFiles(entry('router')))
  await t.resolves(answersWith(200, '/slow'), 'a router turns the timeout off')
  t.notMatch(await writeFiles(entry('router', `Routes = [${route}]`)), /changes nothing/, 'the remedy ends the warning')
  await t.resolves(answersWith(504, '/slow'), 'and restores the timeout')
})
