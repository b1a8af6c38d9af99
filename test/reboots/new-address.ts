// Run by new-address.test.ts in a network of its own. A host with a client agent and an agentless proxy gets another address, as from DHCP.
import { randomBytes } from 'node:crypto'
import { once } from 'node:events'
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { Network } from '../servers/network.ts'
import { call, cliPath, ClusterProcess, until } from '../support/processes.ts'
import { registerWeb } from '../support/scenes/two-clusters.ts'

const network = new Network()
const [own] = network.own
const host = await network.host()
const encrypt = randomBytes(32).toString('base64')
const server = await ClusterProcess.startInsecure('dc1', {
  server: true,
  encrypt,
  bind_addr: own,
  client_addr: `127.0.0.1 ${own}`,
  allow_unauthenticated_clients: true,
  default_intention_policy: 'allow',
})
const ports = { member: 7001, agentless: 7002 }
await registerWeb(
  server,
  Object.entries(ports).map(([DestinationName, LocalBindPort]) => ({ DestinationName, LocalBindPort })),
)
const file = (name: string, content: object) => {
  writeFileSync(join(server.directory, name), JSON.stringify(content))
  return join(server.directory, name)
}
const isthmus = (...args: string[]) => host.start(process.execPath, [cliPath, ...args], { XDG_CACHE_HOME: server.directory })
const remote = ['--http-addr', `http://${own}:${server.ports.http}`]
host.start(process.execPath, ['-e', 'http.createServer((_, response) => response.end()).listen(8080, "127.0.0.1")'])
const client = {
  server: false,
  node_name: 'host',
  data_dir: join(server.directory, 'host'),
  encrypt,
  retry_join: [`${own}:${server.ports.server}`],
  services: [{ name: 'member', port: 8080, connect: { sidecar_service: {} } }],
}
const agent = isthmus('agent', '--config-file', file('client.json', client))
await until('the client agent runs', async () => agent.log().includes('is running'), 120_000)
const programs = [
  agent,
  isthmus('sidecar', '--for', 'member'),
  isthmus('sidecar', '--service', file('agentless.json', { service: { name: 'agentless', port: 8080 } }), ...remote),
  isthmus('gateway', '--service', file('gateway.json', { service: { name: 'gateway', kind: 'mesh-gateway', port: 8443 } }), ...remote),
]
await server.proxy('web', 'sidecar', '--for', 'web')

/** The services that do not pass their checks at this address, or cannot be called. */
async function failingAt(address: string): Promise<string[]> {
  const failing: string[] = []
  for (const name of ['member-sidecar-proxy', 'agentless-sidecar-proxy', 'gateway']) {
    const { json } = await server.api('GET', `/v1/health/service/${name}?passing`)
    if ((json as { Node: { Address: string } }[])[0]?.Node.Address !== address) failing.push(name)
  }
  for (const [name, port] of Object.entries(ports))
    if ((await call(port, '/', { timeoutMs: 2000 }).catch(() => undefined))?.status !== 200) failing.push(`a call to ${name}`)
  return failing
}

async function report(step: string, address: string): Promise<void> {
  const beganMs = performance.now()
  let failing = ['every probe']
  await until(step, async () => (failing = await failingAt(address)).length === 0, 120_000, 250).catch(() => {
    for (const each of programs) console.error(each.log())
  })
  console.log(JSON.stringify([step, failing, Math.round(performance.now() - beganMs)]))
}

await report('at the first address', host.address)
const moved = '10.0.0.200'
await once(host.start('sh', ['-c', `ip address del ${host.address}/24 dev lan && ip address add ${moved}/24 dev lan`]).child, 'exit')
await report('at the new address', moved)
for (const each of programs) await each.stop('SIGKILL')
await server.stop()
process.exit(0)
