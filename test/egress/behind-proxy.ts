/**
 * West reaches east only through a proxy, which alone knows the host name in east's token. Runs in its own network (egress.test.ts) and prints JSON.
 */
import { execSync } from 'node:child_process'
import { Namespace, Site, upstreams } from '../nat/site.ts'
import { Network } from '../servers/network.ts'
import { startConnectProxy, type ConnectProxy } from '../support/network/connect-proxy.ts'
import { until } from '../support/until.ts'

const [proxyAddress] = new Network().own

async function startSite(name: string, peer: string, subnet: string, wanAddress: string): Promise<Site> {
  const network = await Namespace.make()
  execSync(`ip link add ${name} up type veth peer name eth0 netns ${network.pid} && ip address add ${subnet}.1/24 dev ${name}`)
  network.sh(`ip address add ${subnet}.2/24 dev eth0; ip link set eth0 up; ip route add ${proxyAddress} via ${subnet}.1`)
  const site = new Site(name, peer, network, `${subnet}.2`)
  await site.start()
  await site.proxy('gateway', 'gateway', '--address', `${subnet}.2:8443`, '--wan-address', wanAddress)
  return site
}

async function callAll(site: Site): Promise<void> {
  await until(`http from ${site.name}`, async () => (await site.ask('http', upstreams.api, {})).outcome === '200', 60_000)
  await until(`http2 from ${site.name}`, async () => (await site.ask('http2', upstreams.wide, {})) === '200')
  await until(`tcp from ${site.name}`, async () => (await site.ask('tcp', upstreams.db)) === 'echo')
}

const allow: ConnectProxy['route'] = () => ({ host: '10.1.0.2', port: 8443 })
const proxy = await startConnectProxy(() => 'HTTP/1.1 407 No\r\n\r\n', proxyAddress)
const east = await startSite('east', 'west', '10.1.0', '198.51.100.1:443')
Object.assign(process.env, { ISTHMUS_HTTPS_PROXY: `http://west:hunter2@${proxyAddress}:${proxy.port}`, NO_PROXY: 'other.test' })
const west = await startSite('west', 'east', '10.2.0', '10.2.0.2:8443')
const throughGateways = { Kind: 'mesh', Peering: { PeerThroughMeshGateways: true } }
await east.api('PUT', '/v1/config', throughGateways)
const { PeeringToken } = (await east.api('POST', '/v1/peering/token', {
  PeerName: 'west',
  ServerExternalAddresses: ['east.test:443'],
})) as { PeeringToken: string }
const establish = () => west.api('POST', '/v1/peering/establish', { PeerName: 'east', PeeringToken })
const unauthorized = await establish().catch(String)
proxy.route = allow
await until('the peering is established', establish)
await callAll(west)
// Over reverse sessions.
await callAll(east)

const gatewayLog = () => west.processes.get('gateway')!.log()
proxy.route = () => 'HTTP/1.1 403 No\r\n\r\n'
await west.api('PUT', '/v1/config', throughGateways)
await west.api('PUT', '/v1/config', { Kind: 'proxy-defaults', Name: 'global', MeshGateway: { Mode: 'local' } })
await until('the local gateway logs the refusal', async () => {
  await west.ask('tcp', upstreams.db).catch(String)
  return /cannot reach the mesh gateway.*responded 403/.test(gatewayLog())
})
proxy.route = allow
await callAll(west)
await until('a call inside the cluster', async () => (await west.ask('http', upstreams.own, {})).outcome === '200')

const requests = [...new Set(proxy.requests.map(each => `${each.credentials} ${each.authority}`))]
const logsPassword = [...west.processes.values()].some(each => each.log().includes('hunter2'))
console.log(JSON.stringify({ unauthorized, requests, logsPassword }))
process.exit()
