// The commands of a first day, with three clusters of separate processes: the four steps of a peering, a lookup, a failover and a revocation.
import { Resolver } from 'node:dns/promises'
import { once } from 'node:events'
import { writeFileSync } from 'node:fs'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { join } from 'node:path'
import t from 'tap'
import { freePorts } from '../support/free-ports.ts'
import { call, ClusterProcess, until } from '../support/processes.ts'
import { registerWeb } from '../support/scenes/two-clusters.ts'
import { temporaryDirectory } from '../support/temporary-directory.ts'

t.setTimeout(300_000)
const clusters = await Promise.all(['east', 'west', 'north'].map(name => ClusterProcess.startInsecure(name)))
t.teardown(() => Promise.all(clusters.map(each => each.stop())))
const [east, west, north] = clusters as [ClusterProcess, ClusterProcess, ClusterProcess]
const [port, ...gatewayPorts] = (await freePorts(3)) as [number, number, number]
const failing = new Set<ClusterProcess>()

async function run(cluster: ClusterProcess, ...args: string[]): Promise<string> {
  const { code, stdout, stderr } = await cluster.cli(...args)
  if (code !== 0) throw new Error(`isthmus ${args.join(' ')}: ${stdout}${stderr}`)
  return stdout
}

function write(cluster: ClusterProcess, entry: object): Promise<string> {
  const path = join(temporaryDirectory('entry'), 'entry.json')
  writeFileSync(path, JSON.stringify(entry))
  return run(cluster, 'config', 'write', path)
}

/** Starts a gateway, and an api that answers with the name of its cluster. */
async function startApi(cluster: ClusterProcess): Promise<void> {
  const app = createServer((_, response) => response.writeHead(failing.has(cluster) ? 503 : 200).end(cluster.datacenter))
  await once(app.listen(0, '127.0.0.1').unref(), 'listening')
  await cluster.api('PUT', '/v1/config', { Kind: 'service-defaults', Name: 'api', Protocol: 'http' })
  await cluster.api('PUT', '/v1/agent/service/register', {
    Name: 'api',
    Port: (app.address() as AddressInfo).port,
    Connect: { SidecarService: {} },
  })
  await cluster.proxy('gateway', 'gateway', '--address', `127.0.0.1:${gatewayPorts.pop()}`)
  await cluster.proxy('api', 'sidecar', '--for', 'api')
}

const answer = async () => {
  const { status, text } = await call(port, '/')
  return `${status} ${text}`
}
const isServedBy = (name: string) => until(`${name} answers`, async () => (await answer()) === `200 ${name}`)

await t.test('a token, establish, an export and an intention let a call cross', async t => {
  for (const peer of [west, north]) {
    await startApi(peer)
    const token = await run(peer, 'peering', 'generate-token', '--name', 'east')
    await run(east, 'peering', 'establish', '--name', peer.datacenter, '--peering-token', token.trim())
    await run(peer, 'services', 'export', '--name', 'api', '--consumer-peers', 'east')
  }
  await write(east, { Kind: 'service-defaults', Name: 'api', Protocol: 'http' })
  const Failover = { '*': { Targets: [{ Peer: 'west' }, { Peer: 'north' }] } }
  await write(east, { Kind: 'service-resolver', Name: 'api', Failover })
  await registerWeb(east, [{ DestinationName: 'api', LocalBindPort: port }])
  await east.proxy('web', 'sidecar', '--for', 'web')
  await t.resolves(
    until('it is denied', async () => (await answer()).startsWith('403')),
    'an export alone allows no call',
  )
  for (const peer of [west, north])
    await write(peer, { Kind: 'service-intentions', Name: 'api', Sources: [{ Name: 'web', Peer: 'east', Action: 'allow' }] })
  await t.resolves(isServedBy('west'), 'the intention does')
})

await t.test("a lookup finds the peer's service", async t => {
  const { json } = await east.api('GET', '/v1/health/connect/api?peer=west')
  t.match(json, [{ Service: { PeerName: 'west' } }], 'in the HTTP API')
  const resolver = new Resolver()
  resolver.setServers([`127.0.0.1:${east.ports.dns}`])
  t.match(await resolver.resolve4('api.virtual.west.consul'), [/^240\./], 'and in DNS')
})

await t.test('calls fail over from a peer whose app fails', async t => {
  failing.add(west)
  await t.resolves(isServedBy('north'), 'to the next peer')
})

await t.test('a revocation applies once its command has returned', async t => {
  await run(north, 'unshare', 'api', '--with', 'web@east')
  const answers = await Promise.all(Array.from({ length: 10 }, answer))
  t.notOk(answers.includes('200 north'), 'that peer serves no further call')
})
