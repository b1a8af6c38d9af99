// A program written against this release: it must compile (strict) and run with every later one.
import { mesh, type Caller, type MeshOptions } from 'isthmus/mesh'
import { MeshError, createLogger, loadConfig, silentLogger, startAgent, startGateway, startSidecar } from 'isthmus'
import type { Agent, AgentConfig, AgentOptions, AgentSettings, ConfigSources, Logger, RunningProxy, RunningSidecar, SidecarOptions } from 'isthmus'

const settings: AgentSettings = { datacenter: 'dc1', node_name: 'n1', ports: { http: 0, dns: 0, grpc: -1, grpc_tls: 0 } }
const sources: ConfigSources = { dev: true, env: {}, settings }
const config: AgentConfig = loadConfig(sources)
const logger: Logger = createLogger({ level: 'error' })
const options: AgentOptions = { logger }
const agent: Agent = await startAgent(sources, options)
const put = async (path: string, body: unknown) => {
  const reply = await fetch(`${agent.httpUrl}${path}`, { method: 'PUT', body: JSON.stringify(body) })
  if (!reply.ok) throw new Error(`${path}: ${reply.status} ${await reply.text()}`)
}
await put('/v1/agent/service/register', { Name: 'api', Port: 9, Connect: { SidecarService: { Port: Number(process.env['SIDECAR_PORT']) } } })
const sidecarOptions: SidecarOptions = { agent: agent.address, proxyId: 'api-sidecar-proxy', logger: silentLogger() }
const sidecar: RunningSidecar = await startSidecar(sidecarOptions)
await sidecar.ready()
console.log(config.datacenter, typeof startGateway, sidecar.port('public'), agent.dnsPort !== undefined, agent.grpcTlsPort !== undefined)
const start: (options?: MeshOptions) => Promise<void> = mesh.start
const caller: (request: { socket: null; headers: {} }) => Caller | undefined = mesh.caller
for (const member of [start, caller, mesh.ready, mesh.drain, mesh.close, mesh.fetch, mesh.grpc, MeshError, agent.leave]) {
  if (typeof member !== 'function') throw new Error('a member of the package is gone')
}
await sidecar.serving()
await sidecar.drain()
const proxies: RunningProxy[] = [sidecar]
for (const proxy of proxies) await proxy.close()
await agent.close()
