/**
 * How an agent grows: one with 50,000 instances on 1,000 nodes, 10,000 intentions and 100 peers, as a ratio to one with a tenth of each. ACLs are enforced.
 * Half of the instances are sidecars, of which 20 follow their snapshots. The peers are the partitions of a second agent. `--rounds`.
 */
import { get, type ClientRequest } from 'node:http'
import { setTimeout as delay } from 'node:timers/promises'
import { parseArgs } from 'node:util'
import { proxyNode } from '../src/wire/proxies/internal-api.ts'
import { until } from '../test/support/processes.ts'
import { AgentUnderTest, compare, forEachOf, root } from './agent-under-test.ts'
import { capabilityHeaders, ownCapabilities } from '../src/wire/snapshots/proxy-capabilities.ts'

const { values } = parseArgs({ options: { rounds: { type: 'string', default: '3' } } })
const usual = { services: 500, nodes: 100, peers: 10 }
const each = { instances: 5, upstreams: 5, exported: 10 }
const followers = 20
const idleMs = 10_000

type Size = typeof usual

const nameOf = (i: number, { services }: Size) => `service-${i % services}`
const nodeOf = (i: number, { nodes }: Size) => `node-${i % nodes}`

/** The app with the number `i`, or its sidecar. */
function instance(i: number, size: Size, isSidecar: boolean, Status = 'passing'): object {
  const service = Math.floor(i / each.instances)
  const name = nameOf(service, size)
  const Upstreams = Array.from({ length: each.upstreams }, (_, at) => ({
    DestinationName: nameOf(service + at + 1, size),
    LocalBindPort: 9000 + at,
  }))
  const Proxy = { DestinationServiceName: name, DestinationServiceID: `app-${i}`, LocalServicePort: 80, Upstreams }
  const Service = isSidecar
    ? { ID: `sidecar-${i}`, Service: `${name}-sidecar-proxy`, Kind: 'connect-proxy', Port: 21_000 + (i % 10_000), Proxy }
    : { ID: `app-${i}`, Service: name, Port: 80 }
  return {
    Node: nodeOf(i, size),
    Address: '10.0.0.1',
    Service,
    Check: { CheckID: Service.ID, Name: 'alive', ServiceID: Service.ID, Status },
  }
}

function intentions(i: number, size: Size, Action: string): object {
  const Sources = [1, 2].map(before => ({ Name: nameOf(i + size.services - before, size), Action }))
  return { Kind: 'service-intentions', Name: nameOf(i, size), Sources }
}

async function peer(agent: AgentUnderTest, far: AgentUnderTest, name: string): Promise<void> {
  await far.ask('PUT', '/v1/partition', { Name: name })
  const token = JSON.parse(await far.ask('POST', `/v1/peering/token?partition=${name}`, { PeerName: 'near' })) as object
  await agent.ask('POST', '/v1/peering/establish', { PeerName: name, ...token })
}

/** Resolves with the request when the first snapshot has come. */
function follow(agent: AgentUnderTest, i: number, size: Size): Promise<ClientRequest> {
  const path = `/v1/internal/isthmus/snapshot/sidecar-${i}?${proxyNode}=${nodeOf(i, size)}`
  return new Promise((resolve, reject) => {
    const sent = get(
      {
        host: '127.0.0.1',
        port: agent.cluster.ports.http,
        path,
        agent: false,
        headers: { 'X-Consul-Token': root, ...capabilityHeaders(ownCapabilities) },
      },
      answer =>
        answer
          .on('error', () => {})
          .on('data', (chunk: Buffer) => (answer.statusCode === 200 ? resolve(sent) : reject(new Error(String(chunk))))),
    ).on('error', reject)
  })
}

async function fill(agent: AgentUnderTest, far: AgentUnderTest, size: Size): Promise<Record<string, number>> {
  const { services, peers } = size
  const instances = services * each.instances * 2
  const register = (i: number) => agent.ask('PUT', '/v1/catalog/register', instance(i >> 1, size, i % 2 === 1))
  const names = Array.from({ length: peers }, (_, i) => `peer-${i}`)
  // Each peer gets the first service, and nine of its own.
  const Services = [
    { Name: nameOf(0, size), Consumers: names.map(Peer => ({ Peer })) },
    ...names.flatMap((Peer, i) =>
      Array.from({ length: each.exported - 1 }, (_, at) => ({ Name: nameOf(1 + i * each.exported + at, size), Consumers: [{ Peer }] })),
    ),
  ]
  const hasAll = async (name: string) =>
    Object.keys(JSON.parse(await far.ask('GET', `/v1/catalog/services?partition=${name}&peer=near`)) as object).length >= each.exported
  const peerAll = async () => {
    await agent.ask('PUT', '/v1/config', { Kind: 'exported-services', Name: 'default', Services })
    await forEachOf(peers, i => peer(agent, far, names[i]!), 4)
    for (const name of names) await until(`${name} has its services`, () => hasAll(name))
  }
  await agent.ask('PUT', '/v1/catalog/register', {
    Node: 'gate',
    Address: '10.0.0.2',
    Service: { Service: 'mesh-gateway', Kind: 'mesh-gateway', Port: 8443 },
  })
  return {
    'register an instance': (await agent.cpuMs(() => forEachOf(instances, register))) / instances,
    'write the intentions of a service':
      (await agent.cpuMs(() => forEachOf(services, i => agent.ask('PUT', '/v1/config', intentions(i, size, 'allow'))))) / services,
    'peer, and export ten services': (await agent.cpuMs(peerAll)) / peers,
  }
}

async function use(agent: AgentUnderTest, size: Size): Promise<Record<string, number>> {
  /** One after another, so that none shares the work of another. The first quarter is not counted. */
  const costOf = async (times: number, work: (i: number) => Promise<unknown>) => {
    await forEachOf(times / 4, work, 1)
    return (await agent.cpuMs(() => forEachOf(times, i => work(times / 4 + i), 1))) / times
  }
  const read = (times: number, path: string | ((i: number) => string)) =>
    costOf(times, i => agent.ask('GET', typeof path === 'string' ? path : path(i)))
  const change = (at: number, i: number) =>
    agent.ask('PUT', '/v1/catalog/register', instance(at, size, true, i % 2 === 0 ? 'critical' : 'passing'))
  /** After a change, so that no answer is kept from before. */
  const readAnew = (times: number, path: string) =>
    costOf(times, i => change(size.services * each.instances - 1, i).then(() => agent.ask('GET', path)))
  const pair = (i: number) => `source=${nameOf(i, size)}&destination=${nameOf(i + 1, size)}`
  return {
    // The same services at both sizes: an instance that was read before is not encoded again.
    'read the health of a service': await read(1000, i => `/v1/health/connect/${nameOf(i, usual)}`),
    'check an intention': await read(1000, i => `/v1/connect/intentions/check?${pair(i)}`),
    'match the intentions of a caller': await read(200, i => `/v1/connect/intentions/match?by=source&name=${nameOf(i, size)}`),
    '`why`': await read(100, i => `/v1/isthmus/why?${pair(i)}`),
    'a change of health that five proxies and a peer get': await costOf(100, i => change(10 * each.instances - 1, i).then(() => delay(20))),
    'a change of intentions': await costOf(100, i =>
      agent.ask('PUT', '/v1/config', intentions(5, size, i % 2 === 0 ? 'deny' : 'allow')).then(() => delay(20)),
    ),
    '*a change of health that all peers get': await costOf(20, i => change(0, i).then(() => delay(100))),
    // One full collection of the large heap takes 2 s, so the cheap reads are many.
    '*list the services': await readAnew(300, '/v1/catalog/services'),
    '*list the intentions': await readAnew(200, '/v1/connect/intentions'),
    '*the problems of `top` and the UI': await readAnew(300, '/v1/isthmus/traffic'),
    '*metrics for Prometheus': await readAnew(12, '/v1/agent/metrics?format=prometheus'),
    '*a backup': await readAnew(12, '/v1/snapshot'),
    '*a second without changes': (await agent.cpuMs(() => delay(idleMs))) / (idleMs / 1000),
  }
}

async function measure(isLarge: boolean): Promise<Record<string, number>> {
  const times = isLarge ? 10 : 1
  const size = { services: usual.services * times, nodes: usual.nodes * times, peers: usual.peers * times }
  const [agent, far] = await Promise.all([AgentUnderTest.start('near'), AgentUnderTest.start('far')])
  try {
    const filled = await fill(agent, far, size)
    const streams = await Promise.all(Array.from({ length: followers }, (_, i) => follow(agent, i * each.instances, size)))
    const used = await use(agent, size)
    for (const stream of streams) stream.destroy()
    const memory = agent.memoryMiB
    await agent.cluster.restartAgent()
    return { ...filled, ...used, '*a start': await agent.cpuMs(), '*memory under load, MiB': memory }
  } finally {
    await Promise.all([agent.stop(), far.stop()])
  }
}

await compare(['CPU in ms; * has to read all', '5,000 instances', '50,000'], Number(values.rounds), measure)
