// A real agent with `isthmus sidecar --all`, and one app for all of its services. The app responds with the caller's name, echoes POSTs, and holds requests to /hold.
import { once } from 'node:events'
import { createServer, type ServerResponse } from 'node:http'
import type { AddressInfo } from 'node:net'
import { freePorts } from '../free-ports.ts'
import { call, ClusterProcess, until } from '../processes.ts'

export const rootToken = '00000000-0000-4000-8000-000000000001'

export type SharedHost = Awaited<ReturnType<typeof startSharedHost>>

export async function startSharedHost(config: Record<string, unknown> = {}) {
  const cluster = await ClusterProcess.startInsecure('dc1', config)
  const held: ServerResponse[] = []
  const app = createServer({ keepAliveTimeout: 0 }, (request, response) => {
    if (request.url === '/hold') held.push(response)
    else if (request.method === 'POST') request.pipe(response)
    else response.end(/URI=[^;]*\/svc\/([^;,]+)/.exec(String(request.headers['x-forwarded-client-cert']))?.[1])
  }).listen(0, '127.0.0.1')
  await once(app, 'listening')
  const appPort = (app.address() as AddressInfo).port
  const api = async (method: string, path: string, body?: unknown) => {
    const answer = await call(cluster.ports.http, path, { method, body, headers: { 'x-consul-token': rootToken } })
    if (answer.status !== 200) throw new Error(`${path}: ${answer.text}`)
    return answer
  }
  await api('PUT', '/v1/config', { Kind: 'proxy-defaults', Name: 'global', Config: { protocol: 'http' } })
  const admin = (path: string) => call(cluster.adminPort('all'), path)
  return {
    cluster,
    held,
    appPort,
    api,
    admin,
    start: (...flags: string[]) => cluster.proxy('all', 'sidecar', '--all', ...flags),
    /** `ports`: the public one and that of the upstream, which is returned. */
    async register(Name: string, DestinationName: string, proxy: object = {}, ports?: number[]): Promise<number> {
      const [Port, LocalBindPort] = ports ?? (await freePorts(2))
      const SidecarService = { Port, Proxy: { Upstreams: [{ DestinationName, LocalBindPort }], ...proxy } }
      await api('PUT', '/v1/agent/service/register', { Name, Port: appPort, Connect: { SidecarService } })
      return LocalBindPort!
    },
    deregister: (id: string) => api('PUT', `/v1/agent/service/deregister/${id}`),
    state: (id: string, pattern: RegExp) => until(`${id}: ${pattern}`, async () => pattern.test((await admin(`/ready?for=${id}`)).text)),
    /** Waits for a successful call, and returns the caller that the app saw. */
    callerAt: (port: number, path = '/') =>
      until(`a call at ${port}`, () => call(port, path).then(({ status, text }) => status === 200 && text)),
    async stop() {
      app.close().closeAllConnections()
      await cluster.stop()
    },
  }
}
