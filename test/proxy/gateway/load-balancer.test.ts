// A mesh gateway behind a real HAProxy that sends the PROXY protocol. The peer is behind NAT.
import { writeFileSync } from 'node:fs'
import { connect } from 'node:net'
import { join } from 'node:path'
import t from 'tap'
import { dist, which } from '../../../bench/machine/programs.ts'
import { appPorts, Client } from '../../../bench/wan/client.ts'
import { enterNetwork, Link, networkUnavailable, Site } from '../../../bench/wan/network.ts'
import { api, ports } from '../../../bench/wan/paths.ts'
import { loudly } from '../../support/go-program.ts'
import { cliPath, until } from '../../support/processes.ts'
import { eventually } from '../../support/until.ts'

const haproxy = which('haproxy')
const skip = loudly(haproxy ? networkUnavailable() : 'install haproxy to test gateways behind it')
if (!skip) enterNetwork()

const configure = (site: Site, entry: object) => api(site, 'PUT', '/v1/config', entry)

/** Exports `app` to the peer, and calls the peer's. */
async function startCluster(site: Site, name: string, ...gatewayFlags: string[]): Promise<Client> {
  const { address } = site
  const isthmus = (...words: string[]) => site.start(words[0]!, process.execPath, cliPath, ...words)
  const config = { datacenter: name, data_dir: 'data', bind_addr: address, client_addr: address, ports: { http: ports.api } }
  writeFileSync(join(site.directory, 'agent.json'), JSON.stringify({ ...config, allow_unauthenticated_clients: true }))
  isthmus('agent', '--config-file', 'agent.json')
  site.start('app', process.execPath, join(dist, 'bench/wan/app.js'), address)
  const AccessLogs = { Enabled: true, TextFormat: 'access %DOWNSTREAM_REMOTE_ADDRESS_WITHOUT_PORT% %REQ(:PATH)%' }
  await until('the agent is ready', () =>
    configure(site, { Kind: 'proxy-defaults', Name: 'global', Config: { protocol: 'http' }, AccessLogs }),
  )
  await configure(site, { Kind: 'exported-services', Name: 'default', Services: [{ Name: 'app', Consumers: [{ Peer: 'other' }] }] })
  await configure(site, { Kind: 'service-intentions', Name: 'app', Sources: [{ Name: 'app', Peer: 'other', Action: 'allow' }] })
  const Upstreams = [{ DestinationName: 'app', DestinationPeer: 'other', LocalBindAddress: address, LocalBindPort: 9191 }]
  const SidecarService = { Proxy: { LocalServiceAddress: address, Upstreams } }
  await api(site, 'PUT', '/v1/agent/service/register', { Name: 'app', Port: appPorts.http, Connect: { SidecarService } })
  const agent = ['--http-addr', `${address}:${ports.api}`]
  isthmus('sidecar', '--for', 'app', ...agent)
  isthmus('gateway', '--address', `${address}:${ports.gateway}`, ...gatewayFlags, ...agent)
  return new Client({ host: address, port: 9191 }, 'http')
}

t.test('peering, passthrough, terminated TLS and reverse sessions', { skip }, async t => {
  const [home, stranger, west] = [new Site('home'), new Site('home'), new Site('remote')]
  t.teardown(() => [home, west].forEach(site => site.stop()))
  new Link(west, home, {}).set({ nat: 3600, forward: 9000 })
  const [lan, wan] = [`${home.address}:${ports.gateway}`, `${home.address}:443`]
  const config = `listen gateway
    bind ${wan}
    maxconn 100
    balance roundrobin
    server v1 ${lan} check inter 200 send-proxy
    server v2 ${lan} check inter 200 send-proxy-v2 proxy-v2-options crc32c\n`
  writeFileSync(join(home.directory, 'balancer.cfg'), config)
  home.start('balancer', haproxy!, '-f', 'balancer.cfg')
  const [fromHome, fromWest] = await Promise.all([
    startCluster(home, 'home', '--wan-address', wan, '--proxy-protocol-from', `fd00::/64,${home.address}`),
    startCluster(west, 'west'),
  ])
  await configure(home, { Kind: 'mesh', Peering: { PeerThroughMeshGateways: true } })
  const peering = (site: Site, verb: string, body = {}) => api<object>(site, 'POST', `/v1/peering/${verb}`, { PeerName: 'other', ...body })
  await until('the clusters are peered', async () => peering(west, 'establish', await peering(home, 'token')), 60_000, 500)
  const responds = async (client: Client, path = '/down/1000000') => !(await client.call(path, { fresh: true, seconds: 5 })).error
  const logged = (text: string) => home.log('gateway').includes(text)

  await t.resolves(until('passthrough', () => responds(fromWest)))
  await t.resolves(until('a reverse session, which the local sidecar reaches without a header', () => responds(fromHome)))
  await configure(home, { Kind: 'service-router', Name: 'app', Routes: [{ Match: { HTTP: { PathPrefix: '/routed' } } }] })
  await t.resolves(until('terminated TLS', async () => (await responds(fromWest, '/routed')) && logged(`access ${west.address} /routed`)))
  await t.resolves(eventually(() => logged(`access ${west.address} -`)))
  t.notMatch(home.log('gateway'), 'PROXY protocol', 'health checks cause no warning')

  const socket = connect({ host: home.address, port: ports.gateway, localAddress: stranger.address }).on('error', () => {})
  socket.end('PROXY TCP4 192.0.2.7 192.0.2.1 4000 443\r\n')
  await eventually(() => logged('add its address to --proxy-protocol-from') && logged(`access ${stranger.address}`))
  t.notMatch(home.log('gateway'), '192.0.2.7')
})
