/**
 * Starts two peered sites on loopback. Each has a server, a mesh gateway, a guest, a shared sidecar for a, b and db, and a dedicated sidecar for c.
 * West also has a client agent, with a shared sidecar for further instances of a and db. Enrolled workloads come later (workloads.ts).
 */
import { existsSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { startApp } from './apps.ts'
import { guestDomain, writeGuest } from './guests.ts'
import { nextPort, services, Site, type Instance } from './site.ts'

export async function startSites(): Promise<Site[]> {
  const [west, east] = [new Site('west'), new Site('east')]
  west.peer = east
  east.peer = west
  await Promise.all([startSite(west).then(() => startClientHost(west)), startSite(east)])
  const token = await west.api<object>('POST', '/v1/peering/token', { PeerName: east.name })
  await east.api('POST', '/v1/peering/establish', { PeerName: west.name, ...token.json })
  return [west, east]
}

async function startSite(site: Site): Promise<void> {
  const { https, grpc, rpc, gateway } = site.ports
  const ports = `--https-port ${https} --grpc-tls-port ${grpc} --server-port ${rpc} --dns-port -1`
  site.launch('server', `agent --secure --datacenter ${site.name} --node server --data-dir data --bind 127.0.0.1 ${ports}`)
  site.trustDomain = await site.retry('the server starts', async () => {
    const roots = await site.api<{ TrustDomain: string }>('GET', '/v1/connect/ca/roots')
    return existsSync(join(site.directory, '.isthmus', String(https), 'ca.pem')) && roots.json.TrustDomain
  })
  for (const service of services) {
    await site.api('PUT', '/v1/config', { Kind: 'service-defaults', Name: service, Protocol: service === 'db' ? 'tcp' : 'http' })
    const token = await site.api<{ SecretID: string }>('PUT', '/v1/acl/token', { ServiceIdentities: [{ ServiceName: service }] })
    writeFileSync(join(site.directory, 'tokens', `${service}.token`), token.json.SecretID)
  }
  await site.api('PUT', '/v1/config', { Kind: 'mesh', Guests: { Domain: guestDomain } })
  await writeGuest(site, [])
  site.launch('gateway', `gateway --address 127.0.0.1:${gateway} --cache-dir gateway --drain-time 1s`)
  site.registrations.push(...(await startSharedSidecar(site, 'server', ['a', 'b', 'db'], https)))
  await startDedicatedSidecar(site, 'c')
}

async function startClientHost(site: Site): Promise<void> {
  const port = site.ports.clientHttps
  writeFileSync(join(site.directory, 'join-token'), (await site.runUntilDone('join-token create')).stdout)
  site.launch(
    'client',
    `agent --secure --node client --data-dir client --join @join-token --bind 127.0.0.1 --https-port ${port} --dns-port -1`,
  )
  await site.retry('the client agent starts', () => site.api('GET', '/v1/catalog/nodes', undefined, port))
  await startSharedSidecar(site, 'client', ['a', 'db'], port)
}

async function startSharedSidecar(site: Site, node: string, names: string[], agentPort: number) {
  const sidecar = site.launch(`${node}-all`, `sidecar --all --token-dir tokens --cache-dir ${node}-all --drain-time 1s`, agentPort)
  const registrations = names.map(service => {
    const instance = { site, service, name: `${service}@${site.name}/${node}`, sidecar, served: 0 }
    if (service === 'db') return register(instance, {}, agentPort)
    const httpProxy = nextPort()
    return register({ ...instance, httpProxy }, { Config: { isthmus_http_proxy_port: httpProxy } }, agentPort)
  })
  return Promise.all(registrations)
}

async function startDedicatedSidecar(site: Site, service: string): Promise<void> {
  const upstreams: Record<string, number> = {}
  const Upstreams = [site, site.peer].flatMap(target =>
    services.map(name => ({
      DestinationName: name,
      DestinationPeer: target === site ? undefined : target.name,
      LocalBindPort: (upstreams[`${name}@${target.name}`] = nextPort()),
    })),
  )
  const sidecar = site.launch(
    service,
    `sidecar --for ${service} --token-file tokens/${service}.token --cache-dir ${service} --drain-time 1s`,
  )
  const instance = { site, service, name: `${service}@${site.name}/server`, sidecar, upstreams, served: 0 }
  const Config = { isthmus_dedicated: true }
  if (site.name === 'west') await register(instance, { Upstreams, Config }, site.ports.https)
  else await register({ ...instance, heldAddresses: new Map() }, { Mode: 'transparent', Config }, site.ports.https)
}

async function register(instance: Instance, Proxy: object, agentPort: number) {
  const { site, service } = instance
  const registration = { Name: service, Port: startApp(instance), Connect: { SidecarService: { Port: nextPort(), Proxy } } }
  await site.retry(`${instance.name} registers`, () => site.api('PUT', '/v1/agent/service/register', registration, agentPort))
  site.instances.add(instance)
  return registration
}
