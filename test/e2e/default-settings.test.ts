// The main features in two clusters with default settings: HTTPS, enforced ACLs and no allowed call. No step handles a token or a CA file.
import { once } from 'node:events'
import { writeFileSync } from 'node:fs'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { join } from 'node:path'
import t from 'tap'
import { dig } from '../agent/mesh/dns/client.ts'
import { freePorts } from '../support/free-ports.ts'
import { call, cliPath, start, until } from '../support/processes.ts'
import { startDefaultAgent, type DefaultAgent } from '../support/scenes/default-agent.ts'
import { temporaryDirectory } from '../support/temporary-directory.ts'

t.setTimeout(600_000)
const proxies: ReturnType<typeof start>[] = []
const east = await startDefaultAgent(t, 'east', 'datacenter = "east"')
const west = await startDefaultAgent(t, 'west', 'datacenter = "west"')
t.teardown(() => Promise.all(proxies.map(each => each.stop())))

function startProxy({ env }: DefaultAgent, ...args: string[]) {
  proxies.push(start(process.execPath, [cliPath, ...args], env))
  return proxies.at(-1)!
}

/** Starts an app that responds with the name of its cluster, and its sidecar. */
async function startApi(cluster: DefaultAgent) {
  const app = createServer((_, response) => response.end(cluster.agent.config.datacenter))
  await once(app.listen(0, '127.0.0.1').unref(), 'listening')
  return startProxy(cluster, 'sidecar', '--as', 'api', '--port', String((app.address() as AddressInfo).port))
}

/** Runs a program as `web`, and returns a function that calls a name through its sidecar, as the program would. */
async function startCaller(cluster: DefaultAgent) {
  const caller = startProxy(cluster, 'run', '--as', 'web', '--', 'sh', '-c', 'echo "proxy $http_proxy"; exec sleep 1000')
  await until('the program has started', async () => caller.log().includes('proxy http') || caller.child.exitCode !== null)
  const port = /^proxy \S+:(\d+)$/m.exec(caller.log())?.[1]
  if (port === undefined) throw new Error(`isthmus run failed: ${caller.log()}`)
  return async (host: string) => {
    const { status, text } = await call(Number(port), `http://${host}/`, { headers: { host } })
    return status === 200 ? text : status
  }
}

const addressIn = async ({ agent }: DefaultAgent, name: string) => (await dig(agent.dnsPort!, name, 'A', ['+tcp'])).answer[0]?.split(' ')[3]

const entries = {
  group:
    'Kind = "sameness-group", Name = "shop", DefaultForFailover = true, IncludeLocal = true, Members = [{ Peer = "east" }, { Peer = "west" }]',
  api: 'Kind = "service-defaults", Name = "api", Protocol = "http"',
  exports: 'Kind = "exported-services", Name = "default", Services = [{ Name = "api", Consumers = [{ SamenessGroup = "shop" }] }]',
  intentions: 'Kind = "service-intentions", Name = "api", Sources = [{ Name = "web", SamenessGroup = "shop", Action = "allow" }]',
}
await east.run('accept -', await west.run('invite east'))

const directory = temporaryDirectory('entries')
for (const [name, text] of Object.entries(entries)) writeFileSync(join(directory, `${name}.hcl`), text)
const written = await Promise.all([east, west].map(cluster => cluster.run(`config write ${directory}`)))

const [gatewayPort] = await freePorts(1)
startProxy(west, 'gateway', '--address', `127.0.0.1:${gatewayPort}`)
const [sidecarInEast] = await Promise.all([startApi(east), startApi(west)])
const get = await startCaller(east)
const isServedBy = (cluster: string, host = 'api.virtual.consul') =>
  until(`${cluster} serves ${host}`, async () => (await get(host)) === cluster)

await t.test('a directory write stores every entry', async t => {
  for (const report of written) t.equal(report.match(/^Config entry written/gm)?.length, 4, 'four entries are written')
  t.match(await west.run('config read --kind service-defaults --name api'), '"Protocol": "http"', 'an entry is read back')
})

await t.test("DNS finds a local service and a peer's", async t => {
  t.equal(await until('api resolves', () => addressIn(east, 'api.service.consul')), '127.0.0.1', 'the local instance')
  t.match(await until("west's api resolves", () => addressIn(east, 'api.virtual.west.consul')), /^240\./, 'a virtual address')
})

await t.test("a program calls a peer's service by name, and by the address from DNS", async t => {
  await t.resolves(isServedBy('west', 'api.virtual.west.consul'), 'the name leads to west')
  await t.resolves(isServedBy('west', await addressIn(east, 'api.virtual.west.consul')), 'the address leads to west')
})

await t.test('a drain moves the calls to the peer, and its end returns them', async t => {
  await isServedBy('east')
  await east.run('drain')
  await t.resolves(isServedBy('west'), 'west serves during the drain')
  await east.run('drain --end')
  await t.resolves(isServedBy('east'), 'east serves again')
})

await t.test('calls fail over to the peer when the local instance stops', async t => {
  await sidecarInEast.stop()
  t.equal(await get('api.virtual.consul'), 'west', 'the next call reaches west')
})

await t.test('a backup that is restored on a new host resolves and calls the peer', async t => {
  const file = join(east.home, 'east.snap')
  await east.run(`snapshot save ${file}`)
  const before = await addressIn(east, 'api.virtual.west.consul')
  await east.agent.close()
  const successor = await startDefaultAgent(t, 'successor', 'datacenter = "east"')
  await successor.run(`snapshot restore ${file}`)
  t.equal(await addressIn(successor, 'api.virtual.west.consul'), before, 'the name keeps its address')
  const getThere = await startCaller(successor)
  await t.resolves(
    until('west responds', async () => (await getThere('api.virtual.west.consul')) === 'west'),
    'a call reaches west',
  )
})
