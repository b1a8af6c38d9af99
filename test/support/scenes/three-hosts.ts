// A server and two agents that joined it, each with an address of its own in 127.0.0.0/8. api runs on both hosts; web and job on the first one call it.
import { randomBytes } from 'node:crypto'
import { readFile, writeFile } from 'node:fs/promises'
import type { Server } from 'node:http'
import { Server as TcpServer, type AddressInfo } from 'node:net'
import { join } from 'node:path'
import { freePorts } from '../free-ports.ts'
import { startApp } from './one-cluster.ts'
import { call, cliPath, ClusterProcess, start, until } from '../processes.ts'

export interface ThreeHosts {
  server: ClusterProcess
  /** With web, job and api. */
  a: ClusterProcess
  /** With api. */
  b: ClusterProcess
  /** The key with which hosts join. */
  encrypt: string
  /** Ports on host a that lead to api through the sidecars of web and of job. */
  webPort: number
  jobPort: number
  /** Of the app of api on host b. */
  appPort: number
  /** Shuts down the app of api on this host. The kernel resets connections that it has not accepted yet. */
  endApp(host: 'a' | 'b'): void
  stop(): Promise<void>
}

export async function startThreeHosts(): Promise<ThreeHosts> {
  const apps = [await startApp(), await startApp()] as const
  const [webPort, jobPort] = (await freePorts(2)) as [number, number]
  const encrypt = randomBytes(32).toString('base64')
  const hosts: ClusterProcess[] = []
  const stop = async () => {
    await Promise.all(hosts.map(each => each.stop()))
    for (const app of apps) app.close().closeAllConnections()
  }
  const startHost = async (node: string, config: Record<string, unknown>) => {
    const host = await ClusterProcess.startInsecure('dc1', { node_name: node, encrypt, ...config })
    hosts.push(host)
    return host
  }
  try {
    const server = await startHost('server', { server: true })
    const client = (node: string, address: string) =>
      startHost(node, { server: false, bind_addr: address, retry_join: [`127.0.0.1:${server.ports.server}`] })
    const [a, b] = await Promise.all([client('host-a', '127.0.0.2'), client('host-b', '127.0.0.3')])
    await server.api('PUT', '/v1/config', { Kind: 'service-defaults', Name: 'api', Protocol: 'http' })
    for (const [i, host] of [a, b].entries()) {
      const { port } = apps[i]!.address() as AddressInfo
      const Check = { TCP: `127.0.0.1:${port}`, Interval: '500ms', Status: 'passing' }
      await host.api('PUT', '/v1/agent/service/register', { Name: 'api', Port: port, Check, Connect: { SidecarService: {} } })
    }
    for (const [Name, LocalBindPort] of Object.entries({ web: webPort, job: jobPort })) {
      const Upstreams = [{ DestinationName: 'api', LocalBindPort }]
      await a.api('PUT', '/v1/agent/service/register', { Name, Port: 9, Connect: { SidecarService: { Proxy: { Upstreams } } } })
    }
    await Promise.all([
      b.proxy('api', 'sidecar', '--for', 'api'),
      ...['api', 'web', 'job'].map(name => a.proxy(name, 'sidecar', '--for', name)),
    ])
    for (const port of [webPort, jobPort]) await until('a request crosses', async () => (await call(port, '/')).status === 200)
    const { port: appPort } = apps[1].address() as AddressInfo
    return { server, a, b, encrypt, webPort, jobPort, appPort, endApp: host => end(apps[host === 'a' ? 0 : 1]), stop }
  } catch (error) {
    await stop()
    throw error
  }
}

/** Starts the agent of a host again; no server need answer. */
export async function restartAgent(host: ClusterProcess): Promise<void> {
  await host.agent.stop()
  host.agent = start(process.execPath, [cliPath, 'agent', '--config-file', configOf(host)])
  await until('the agent answers', async () => (await call(host.ports.http, '/v1/agent/self')).status === 200)
}

/** Changes the configuration of the agent and has it read that. */
export async function reconfigure(host: ClusterProcess, changes: Record<string, unknown>): Promise<void> {
  const before = JSON.parse(await readFile(configOf(host), 'utf8')) as Record<string, unknown>
  await writeFile(configOf(host), JSON.stringify({ ...before, ...changes }))
  await host.api('PUT', '/v1/agent/reload')
}

function configOf(host: ClusterProcess): string {
  return join(host.directory, 'agent.json')
}

/**
 * Refuses new connections, and closes each open one after its next response. `app.close()` would also close idle ones, on which a POST may be
 * under way: no proxy may retry that (RFC 9110, 9.2.2).
 */
function end(app: Server): void {
  TcpServer.prototype.close.call(app)
  app.prependListener('request', (_, response) => response.setHeader('connection', 'close'))
}
