// One server that enforces ACLs, with the admin partitions team-a and team-b. Their proxies run in this process, each with a token of its partition.
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { silentLogger, startGateway, startSidecar } from '../../../src/index.ts'
import { startEdgeGateway } from '../../../src/proxy/edge-gateway.ts'
import { agentWithHttp } from './agent-parts.ts'
import { freePorts } from '../free-ports.ts'
import { call, until } from '../processes.ts'

export const rootToken = '0b1d3a52-7c44-4e0e-9f57-6f0c1f3f8a11'

export type TeamScene = Awaited<ReturnType<typeof teamScene>>

export async function teamScene() {
  const agent = await agentWithHttp({ acl: { tokens: { initialManagement: rootToken } } })
  const closers: (() => unknown)[] = []
  const ask = (token: string, method: string, path: string, body?: unknown) =>
    call(agent.server.port, path, { method, body, headers: { 'X-Consul-Token': token } })
  const demand = async (token: string, method: string, path: string, body?: unknown) => {
    const answer = await ask(token, method, path, body)
    if (answer.status >= 300) throw new Error(`${method} ${path} -> ${answer.status} ${answer.text}`)
    return answer.json
  }

  async function team(partition: string) {
    await demand(rootToken, 'PUT', '/v1/partition', { Name: partition })
    const policies = { Policies: [{ Name: 'partition-management' }] }
    const made = await until('a token', () => demand(rootToken, 'PUT', `/v1/acl/token?partition=${partition}`, policies))
    const token = (made as { SecretID: string }).SecretID
    const options = (proxyId: string) => ({ proxyId, agent: { url: agent.url, token, node: 'host' }, cacheDir: '', logger: silentLogger() })
    const register = (Service: object, Check?: object) =>
      demand(token, 'PUT', '/v1/catalog/register', { Node: 'host', Address: '127.0.0.1', Service, Check })
    const keep = async (proxy: { serving(): Promise<void>; close(): unknown }) => {
      closers.push(() => proxy.close())
      await proxy.serving()
    }
    /** Registers the sidecar of a service. */
    const registerSidecar = async (name: string, proxy: object = {}) => {
      const [Port] = await freePorts(1)
      await register({ Kind: 'connect-proxy', Service: `${name}-sidecar-proxy`, Port, Proxy: { DestinationServiceName: name, ...proxy } })
    }
    return {
      token,
      register,
      registerSidecar,
      ask: (method: string, path: string, body?: unknown) => ask(token, method, path, body),
      write: (entry: object) => demand(token, 'PUT', '/v1/config', entry),
      exports: (rows: Record<string, string>) =>
        demand(token, 'PUT', '/v1/config', {
          Kind: 'exported-services',
          Name: partition,
          Services: Object.entries(rows).map(([Name, Partition]) => ({ Name, Consumers: [{ Partition }] })),
        }),
      get snapshots() {
        return agent.parts.partitions.get(partition)!.snapshots
      },
      /** Its app answers with `NAME of PARTITION`. */
      async service(name: string, Upstreams: object[] = []) {
        const app = createServer((_, outgoing) => outgoing.end(`${name} of ${partition}`))
        await new Promise<void>(resolve => app.listen(0, '127.0.0.1', resolve))
        closers.push(() => app.close().closeAllConnections())
        await register({ Service: name })
        await registerSidecar(name, { LocalServicePort: (app.address() as AddressInfo).port, Upstreams })
        await keep(await startSidecar(options(`${name}-sidecar-proxy`)))
      },
      async gateway() {
        const [Port] = await freePorts(1)
        await register({ Kind: 'mesh-gateway', Service: 'gateway', Port })
        await keep(await startGateway(options('gateway')))
      },
      async ingress() {
        await register({ Kind: 'ingress-gateway', Service: 'edge' })
        await keep(await startEdgeGateway({ ...options('edge'), kind: 'ingress-gateway' }))
      },
    }
  }

  const close = async () => {
    await Promise.all(closers.map(async each => each()))
    await agent.close()
  }
  return { agent, ask, a: await team('team-a'), b: await team('team-b'), close }
}
